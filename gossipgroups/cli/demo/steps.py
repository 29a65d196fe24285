"""Tracks the expected and actual events of the demo.

The demo succeeds if every observer reports exactly the expected changes, in order and converged.
"""

from dataclasses import dataclass, field
from typing import Any

NODES_KNOWN = "NodesKnown"
"""Synthetic event, recorded when an observer has discovered all nodes."""


@dataclass(frozen=True, slots=True)
class ObservedChange:
    """A change that an observer reports. `member` and `reason` are `None` for events that have none."""

    event: str
    member: str | None = None
    reason: str | None = None

    def __str__(self) -> str:
        if self.event == NODES_KNOWN:
            return "all nodes discovered"
        if self.event == "GroupCreated":
            return "the group was created"
        if self.event == "MemberJoinedGroup":
            return f"{self.member} joined"
        return f"{self.member} left" if self.reason == "left" else f"{self.member} left ({self.reason})"


@dataclass(slots=True, eq=False)
class Step:
    """One change, with the observers that must report it.

    `caused_at` and the values of `reported_at` are times on the monotonic clock.
    """

    title: str
    expected: ObservedChange
    observers: tuple[str, ...]
    caused_at: float | None = None
    reported_at: dict[str, float] = field(default_factory=dict)

    @property
    def missing(self) -> tuple[str, ...]:
        """The observers that have not reported the change yet."""
        return tuple(observer for observer in self.observers if observer not in self.reported_at)

    @property
    def is_complete(self) -> bool:
        """Whether all observers have reported the change, and the time of its cause is known."""
        return self.caused_at is not None and not self.missing

    def latencies(self) -> dict[str, float]:
        """Return each observer's callback latency in milliseconds, fastest first."""
        if self.caused_at is None:
            return {}
        latencies = {
            observer: max(0.0, at - self.caused_at) * 1000 for observer, at in self.reported_at.items()
        }
        return {observer: latencies[observer] for observer in sorted(latencies, key=latencies.__getitem__)}

    def row(self) -> dict[str, Any]:
        """Return the step for the JSON output."""
        latencies = {observer: round(value, 3) for observer, value in self.latencies().items()}
        names = list(latencies)
        return {
            "step": self.title,
            "event": self.expected.event,
            "member_id": self.expected.member,
            "reason": self.expected.reason,
            "observers": len(self.observers),
            "missing": list(self.missing),
            "first_observer": names[0] if names else None,
            "first_ms": latencies[names[0]] if names else None,
            "last_observer": names[-1] if names else None,
            "last_ms": latencies[names[-1]] if names else None,
            "ms": latencies,
        }


class StepLog:
    """All steps so far, and the faults that were found."""

    def __init__(self) -> None:
        self.steps: list[Step] = []
        self.faults: list[str] = []

    def expect(
        self, title: str, expected: ObservedChange, observers: list[str], caused_at: float | None = None
    ) -> Step:
        """Add a step. Call this before making the change, so that no report precedes it."""
        step = Step(title, expected, tuple(observers), caused_at)
        self.steps.append(step)
        return step

    def add_report(self, observer: str, report: ObservedChange, at: float, converged: bool = True) -> None:
        """Record a report, or a fault if it is not the one expected next."""
        step = next((step for step in self.steps if observer in step.missing), None)
        if step is None or step.expected != report:
            due = "nothing" if step is None else f"'{step.expected}'"
            self.faults.append(f"{observer} received '{report}' but expected {due}")
            return
        step.reported_at[observer] = at
        if not converged:
            self.faults.append(f"{observer} received '{report}' before it converged")

    def find_faults(self) -> list[str]:
        """Return all faults, including missing reports. Empty if the demo succeeded."""
        unreported = [
            f"not received by {', '.join(step.missing)}: {step.title}" for step in self.steps if step.missing
        ]
        return [*self.faults, *unreported]
