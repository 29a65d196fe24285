"""Judges a history, and explains the verdict."""

import json
from collections.abc import Iterator, Sequence
from enum import Enum
from math import inf

from sims.nemesis.checks import CHECKS, SETTLING, UNTIMED, Check
from sims.nemesis.history import SLACK, FaultSpan, History, Violation, covered
from sims.nemesis.journal import Line

MAX_STALL = SLACK / 2
MAX_STALLED_FRACTION = 0.1
"""A longer stall, or one process's stalls for more of the time, make a history inconclusive."""
MAX_SHOWN = 2
"""The number of violations that are printed for each guarantee."""


class Outcome(Enum):
    HOLDS = "holds"
    VIOLATED = "violated"
    INCONCLUSIVE = "inconclusive"


class Verdict:
    """The result of some checks on a history."""

    def __init__(self, history: History, checks: Sequence[Check] = CHECKS) -> None:
        self.history = history
        stall = find_stall(history)
        self.doubt = stall or _find_gap(history)
        """Why the history cannot count as a pass."""
        # Such a history was not given the time to settle.
        checks = [check for check in checks if self.doubt is None or check not in SETTLING]
        self.violations = {check: found for check in checks if (found := list(check(history)))}
        if any(
            stall is None or check in UNTIMED or violation.is_untimed
            for check, violations in self.violations.items()
            for violation in violations
        ):
            self.outcome = Outcome.VIOLATED
        else:
            self.outcome = Outcome.HOLDS if self.doubt is None else Outcome.INCONCLUSIVE

    @property
    def headline(self) -> str:
        history = self.history
        text = f"{self.outcome.value} ({len(history.faults)} faults, {history.end - history.began:.0f} s)"
        return f"{text}: {self.doubt}" if self.outcome is Outcome.INCONCLUSIVE else text

    def __str__(self) -> str:
        lines = [self.headline]
        for check, violations in self.violations.items():
            lines.append(f"  {check.__name__}, {len(violations)} time(s): {check.__doc__}")
            for violation in violations[:MAX_SHOWN]:
                lines += self._explain(violation)
        return "\n".join(lines)

    def _explain(self, violation: Violation) -> Iterator[str]:
        history = self.history
        yield f"    {violation.text}"
        yield from (f"      {describe_line(history, line)}" for line in violation.lines)
        times = [line.time for line in violation.lines] or [history.end]
        faults = [describe_fault(history, fault) for fault in history.faults_near(*times)]
        yield from (f"      fault: {text}" for text in faults or ["none"])


def describe_line(history: History, line: Line) -> str:
    hidden = "author", "time", "kind", "began", "alive"
    fields = (
        f"{name}={json.dumps(value)}"
        for name, value in vars(line).items()
        if name not in hidden and value is not None
    )
    return f"{line.time - history.began:7.3f} s  {line.author} {line.kind} {' '.join(fields)}"


def describe_fault(history: History, fault: FaultSpan) -> str:
    began, ended = fault.began - history.began, min(fault.ended, history.end) - history.began
    return f"{fault.name} ({fault.text}) from {began:.1f} to {ended:.1f} s"


def _find_gap(history: History) -> str | None:
    """Describe missing evidence, without which some checks could not fail."""
    if history.calm == inf:
        return "the history ends before the faults do"
    kinds = ["event", "log", *(["fault"] if history.settings.faults else [])]
    return next((f"no {kind} was recorded" for kind in kinds if not history.lines[kind]), None)


def find_stall(history: History) -> str | None:
    """Describe the stalls of a process, if they are too long and the nemesis did not cause them."""
    for process in history.processes:
        spans = [(line.began, line.time) for line in process.lines["stall"]]
        lengths = [end - start - covered(process.injected_pauses, start, end) for start, end in spans]
        total, longest = sum(lengths), max(lengths, default=0)
        if longest > MAX_STALL or total > MAX_STALLED_FRACTION * (history.end - history.began):
            return f"{process.id} stalled for {total:.1f} s (longest {longest:.1f} s)"
    return None
