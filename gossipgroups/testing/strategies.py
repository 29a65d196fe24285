"""Hypothesis strategies that generate fault schedules. Requires the `testing` extra.

    @settings(PATIENT, max_examples=200)
    @given(schedules(["one", "two", "three"]))
    def test_every_shard_has_one_owner(schedule):
        schedule.play(agent, after_calm=each_shard_has_one_owner, within=10)

Every choice lists its simplest value first, because hypothesis shrinks towards it. A step uses at most five
choices: hypothesis cannot delete a larger list element in a single shrink attempt.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import product

from hypothesis import Phase, settings
from hypothesis import strategies as st

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.testing.schedule import Schedule
from gossipgroups.testing.steps import (
    BadLines,
    Busy,
    Crash,
    Cut,
    Heal,
    Partition,
    Pause,
    Resume,
    Start,
    Step,
    Stop,
    Wait,
)

WAITS = ((0, 0), (1, 1), (0.1, 1), (5, 1), (20, 1), (0, 0.1), (10, 1), (0, 10))
"""Ranges of the delay after a step, each as its start and width in seconds. They fall within a handover, a
probe period and a suspicion timeout, and past removal."""
FIRST_WAITS = ((0, 1), (0, 10))
"""Ranges of the delay before the first step, which would otherwise meet the program's timers in one phase."""
FAULTS: tuple[type[Step], ...] = (Crash, Stop, Partition, Cut, Pause, BadLines)
"""The default fault types for `schedules`."""
ALL_FAULTS: tuple[type[Step], ...] = (*FAULTS, Busy)

MOST = 10
"""Default limit on the number of faults in a schedule."""

PATIENT: settings
"""Settings for tests that play schedules: `@settings(PATIENT, max_examples=200)`.

They disable the deadline, which a schedule would exceed, and the explain phase, whose line tracing makes runs
five times slower."""


def __getattr__(name: str) -> settings:
    if name != "PATIENT":  # created on use, because a profile may be loaded after this module
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return settings(deadline=None, phases=tuple(phase for phase in Phase if phase is not Phase.explain))


@dataclass(slots=True)
class Drawing:
    """Process-wide limits on generated schedules."""

    most: int = 2**16
    """Maximum length. `gossipgroups.testing.search` lowers it because short schedules expose races sooner."""


drawing = Drawing()


def schedules(
    hosts: Sequence[str],
    *,
    faults: Collection[type[Step]] = FAULTS,
    spare: Collection[str] = (),
    also: st.SearchStrategy[Step] | None = None,
    most: int = MOST,
) -> st.SearchStrategy[Schedule]:
    """Return a strategy that generates schedules for these hosts.

    - `faults`: the fault types to use, such as `[Crash, Busy]`; by default, all but `Busy`. A fault may be
      temporary or last until the end: a crashed host either restarts or stays down.
    - `spare`: hosts that never fail, such as a permanent seed. Cuts and partitions can still separate them
      from other hosts.
    - `also`: a strategy for custom steps, such as `st.builds(Submit, st.sampled_from(hosts))`.
    - `most`: the maximum number of faults and custom steps. Short schedules expose races sooner.
    """
    _validate(hosts, faults, spare, also)
    targets = [host for host in hosts if host not in spare]
    kinds = [_steps_of(kind, targets, hosts) for kind in ALL_FAULTS if kind in faults]
    step = st.one_of([*kinds, *([] if also is None else [also])])
    # Built once, because hypothesis validates every new strategy recursively before drawing from it.
    return _schedules(tuple(hosts), st.tuples(step, st.booleans(), _delays(WAITS)), most)


@cache
def _delays(ranges: tuple[tuple[float, float], ...]) -> st.SearchStrategy[float]:
    """Return a strategy that draws a range and three decimal digits of a position in it, as one choice.

    Hypothesis shrinks an integer by clearing its high bits. These hold the last digits, so that 5.437 shrinks
    to 5.43, 5.4 and 5. The number of ranges must therefore be a power of two.
    """

    def decode(choice: int) -> float:
        digits, index = divmod(choice, len(ranges))
        start, width = ranges[index]
        fraction = sum((digits >> 4 * place & 15) * 10 // 16 / 10 ** (place + 1) for place in range(3))
        return float(round(start + width * fraction, 4))

    return st.integers(0, len(ranges) * 16**3 - 1).map(decode)


@st.composite
def _schedules(
    draw: st.DrawFn, hosts: tuple[str, ...], entries: st.SearchStrategy[tuple[Step, bool, float]], most: int
) -> Schedule:
    delay = draw(_delays(FIRST_WAITS))
    steps: list[Step] = []
    recoveries: list[Step] = []
    for step, should_recover, seconds in draw(st.lists(entries, max_size=min(most, drawing.most))):
        steps += [step, *_wait(seconds)]
        if (recovery := _recovery_for(step)) is not None:
            recoveries.append(recovery)
        if should_recover and recoveries:  # the oldest first, so that faults overlap
            steps += [recoveries.pop(0), *_wait(seconds)]
    return Schedule(hosts, (*_wait(delay), *steps) if steps else (), draw(st.integers(0, 2**16)))


def _validate(hosts: object, faults: object, spare: Collection[str], also: object) -> None:
    if isinstance(hosts, str) or not isinstance(hosts, Sequence):
        raise InvalidValue(f"'hosts' must be a list of names, got {shortened(hosts)}")
    if unknown := [host for host in spare if host not in hosts]:
        raise InvalidValue(f"spare host {unknown[0]!r} is not one of the hosts {', '.join(hosts)}")
    if set(hosts) <= set(spare):
        raise InvalidValue(f"all hosts in {list(hosts)!r} are spare; include at least one that may fail")
    names = ", ".join(fault.__name__ for fault in ALL_FAULTS)
    if not isinstance(faults, Collection) or any(fault not in ALL_FAULTS for fault in faults):
        raise InvalidValue(f"'faults' must be a list of fault classes ({names}), got {shortened(faults)}")
    if also is not None and not isinstance(also, st.SearchStrategy):
        raise InvalidValue(f"'also' must be a hypothesis strategy for steps, got {shortened(also)}")
    if not faults and also is None:
        raise InvalidValue(
            f"schedules without faults require custom steps; pass `also`, or choose faults from {names}"
        )


def _steps_of(kind: type[Step], targets: Sequence[str], hosts: Sequence[str]) -> st.SearchStrategy[Step]:
    if kind is Partition:
        # A bitmask selects the hosts on one side.
        full_mask = 2 ** len(targets) - 1
        masks = st.integers(1, max(1, full_mask - (len(targets) == len(hosts))))
        return masks.map(
            lambda mask: Partition(frozenset(host for bit, host in enumerate(targets) if mask >> bit & 1))
        )
    if kind is Cut:
        pairs = [(source, target) for source in targets for target in hosts if source != target]
        return st.sampled_from([Cut(*ends) for ends in pairs or [(targets[0], targets[0])]])
    if kind is Crash:
        return st.sampled_from([Crash(host, silent) for silent in (False, True) for host in targets])
    if kind is BadLines:
        return st.sampled_from([BadLines(*line) for line in product((0.1, 0.0, 0.5), (0.0, 0.05, 0.3))])
    return st.sampled_from(targets).map(kind)


def _recovery_for(step: Step) -> Step | None:
    match step:
        case Crash(host) | Stop(host):
            return Start(host)
        case Pause(host) | Busy(host):
            return Resume(host)
        case Partition() | Cut():
            return Heal()
        case BadLines():
            return BadLines()
    return None


def _wait(seconds: float) -> list[Step]:
    return [Wait(seconds)] if seconds else []


__all__ = [*(name for name in globals() if not name.startswith("_")), "PATIENT"]  # noqa: PLE0604
