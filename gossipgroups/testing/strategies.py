"""Hypothesis strategies that generate fault schedules. Requires the `testing` extra.

    @settings(PATIENT, max_examples=200)
    @given(schedules(["one", "two", "three"]))
    def test_every_shard_has_one_owner(schedule):
        schedule.play(agent, after_calm=each_shard_has_one_owner, within=10)

Every choice lists its simplest value first, because hypothesis shrinks towards it. A step uses at most five
choices: hypothesis cannot delete a larger list element in a single shrink attempt.

The choices come from `st.randoms`, which shrinks like any strategy but has no parts. Hypothesis follows an
example that has parts with several near copies, so that a search would try few different schedules.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import product
from random import Random

from hypothesis import HealthCheck, Phase, settings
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
DRAIN_WAITS = ((0, 1), (0, 0.1))
"""Ranges of the time for which a host drains before its machine is lost."""
HANG_WAITS = ((5, 1), (1, 10))
"""Ranges of the time for which a program hangs before its machine reboots."""
FAULTS: tuple[type[Step], ...] = (Crash, Stop, Partition, Cut, Pause, BadLines)
"""The default fault types for `schedules`."""
ALL_FAULTS: tuple[type[Step], ...] = (*FAULTS, Busy)

MOST = 10
"""Default limit on the number of faults in a schedule."""
EMPTY_ODDS, PATTERN_ODDS, END_ODDS, OMISSION_ODDS = 64, 4, 4, 32
"""One in this many schedules has no step, begins with a pattern, ends after any given fault, and omits any
given step of its pattern. Omissions let a failure shrink to the steps that matter."""

PATIENT: settings
"""Settings for tests that play schedules: `@settings(PATIENT, max_examples=200)`.

They disable the deadline, which a schedule would exceed, and the explain phase, whose line tracing makes runs
five times slower. They allow filters that reject most schedules, because drawing one costs far less than
playing it."""


def __getattr__(name: str) -> settings:
    if name != "PATIENT":  # created on use, because a profile may be loaded after this module
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return settings(
        deadline=None,
        phases=tuple(phase for phase in Phase if phase is not Phase.explain),
        suppress_health_check=[*settings().suppress_health_check, HealthCheck.filter_too_much],
    )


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
    hosts, faults = tuple(hosts), tuple(faults)  # `build` may run after the caller has changed its lists
    targets = [host for host in hosts if host not in spare]

    def build() -> st.SearchStrategy[Schedule]:
        kinds: list[_Kind] = [
            partial(_draw_fault, kind, targets, hosts) for kind in ALL_FAULTS if kind in faults
        ]
        if also is not None:
            kinds += [partial(_draw_custom, alternative) for alternative in _alternatives_of(also)]
        if not kinds:
            raise InvalidValue(f"'also' must be able to draw a step if there are no faults, got {also!r}")
        return _schedules(hosts, kinds, _patterns(faults, targets), most)

    # `also` may refer to names that are defined later.
    return build() if also is None else st.deferred(build)


_Kind = Callable[[st.DrawFn, Random], Step]
"""Draws a fault of one type, or a custom step."""
_Pattern = Callable[[Random], list[Step]]
"""Draws two related faults, with their delays and recoveries."""
_FAULTS_IN_PATTERN = 2
_CHOICES = st.randoms(use_true_random=False)


@st.composite
def _schedules(
    draw: st.DrawFn, hosts: tuple[str, ...], kinds: list[_Kind], patterns: list[_Pattern], most: int
) -> Schedule:
    rng = draw(_CHOICES)
    # This choice is first, because hypothesis varies only the first choices of its early examples.
    is_empty = _rarely(rng, EMPTY_ODDS)
    seed = rng.randint(0, 2**16)
    remaining = min(most, drawing.most)
    if is_empty or remaining < 1:
        return Schedule(hosts, (), seed)
    delay = _draw_wait(rng, FIRST_WAITS)
    steps: list[Step] = []
    has_ended = False
    if patterns and remaining >= _FAULTS_IN_PATTERN and rng.randrange(PATTERN_ODDS) == PATTERN_ODDS - 1:
        pattern = rng.choice(patterns)(rng)
        steps += [step for step in pattern if isinstance(step, Wait) or not _rarely(rng, OMISSION_ODDS)]
        steps += _draw_wait(rng, WAITS)
        remaining -= _FAULTS_IN_PATTERN
        has_ended = _rarely(rng, END_ODDS)
    recoveries: list[Step] = []
    while remaining > 0 and not has_ended:
        step = rng.choice(kinds)(draw, rng)
        should_recover = rng.choice((False, True))
        wait = _draw_wait(rng, WAITS)
        steps += [step, *wait]
        if (recovery := _recovery_for(step)) is not None:
            recoveries.append(recovery)
        if should_recover and recoveries:  # the oldest first, so that faults overlap
            steps += [recoveries.pop(0), *wait]
        remaining -= 1
        has_ended = _rarely(rng, END_ODDS)
    return Schedule(hosts, (*delay, *steps), seed)


def _rarely(rng: Random, odds: int) -> bool:
    """Return true once in `odds` times, and whenever hypothesis can shrink the choice."""
    return rng.randrange(odds) == 0


def _draw_wait(rng: Random, ranges: tuple[tuple[float, float], ...]) -> list[Step]:
    """Draw a range and three decimal digits of a position in it, as one choice. A wait of 0 is no step.

    Hypothesis shrinks an integer by clearing its high bits. These hold the last digits, so that 5.437 shrinks
    to 5.43, 5.4 and 5. The number of ranges must therefore be a power of two.
    """
    digits, index = divmod(rng.randrange(len(ranges) * 16**3), len(ranges))
    start, width = ranges[index]
    fraction = sum((digits >> 4 * place & 15) * 10 // 16 / 10 ** (place + 1) for place in range(3))
    seconds = float(round(start + width * fraction, 4))
    return [Wait(seconds)] if seconds else []


def _patterns(faults: Collection[type[Step]], targets: Sequence[str]) -> list[_Pattern]:
    """Return the everyday combinations of these faults that independent draws would rarely produce."""
    exits: list[Callable[[str], Step]] = []
    if Crash in faults:
        exits += [Crash, partial(Crash, silent=True)]
    if Stop in faults:
        exits.append(Stop)

    def restart_together(rng: Random) -> list[Step]:
        first = rng.choice(targets)
        second = rng.choice([host for host in targets if host != first])
        end = rng.choice(exits)
        outage = _draw_wait(rng, WAITS)
        return [end(first), end(second), *outage, Start(first), Start(second)]

    def lose_while_draining(rng: Random) -> list[Step]:
        host = rng.choice(targets)
        return [Stop(host), *_draw_wait(rng, DRAIN_WAITS), Crash(host, silent=True)]

    def crash_during_a_transfer(rng: Random) -> list[Step]:
        host = rng.choice(targets)
        return [BadLines(latency=0.3), *_draw_wait(rng, WAITS), Crash(host)]

    def hang_and_reboot(rng: Random) -> list[Step]:
        # The hung program's kernel accepts requests, which then get neither a reply nor a reset.
        host = rng.choice(targets)
        return [Busy(host), *_draw_wait(rng, HANG_WAITS), Crash(host, silent=True), Start(host)]

    patterns: list[_Pattern] = []
    if exits and len(set(targets)) > 1:
        patterns.append(restart_together)
    if Stop in faults and Crash in faults:
        patterns.append(lose_while_draining)
    if BadLines in faults and Crash in faults:
        patterns.append(crash_during_a_transfer)
    if Busy in faults and Crash in faults:
        patterns.append(hang_and_reboot)
    return patterns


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


def _alternatives_of(also: st.SearchStrategy[Step]) -> list[st.SearchStrategy[Step]]:
    """Split a `one_of`, so that each of its steps is as frequent as a type of fault."""
    # The attribute is not documented. Without it, the custom steps are only rarer.
    return [each for each in getattr(also, "branches", [also]) if not each.is_empty]


def _draw_custom(strategy: st.SearchStrategy[Step], draw: st.DrawFn, rng: Random) -> Step:
    return draw(strategy)


def _draw_fault(
    kind: type[Step], targets: Sequence[str], hosts: Sequence[str], draw: st.DrawFn, rng: Random
) -> Step:
    if kind is Partition:
        # A bitmask selects the hosts on one side.
        full_mask = 2 ** len(targets) - 1
        largest_mask = full_mask - 1 if len(targets) == len(hosts) else full_mask  # some host must remain
        mask = rng.randint(1, max(1, largest_mask))
        return Partition(frozenset(host for bit, host in enumerate(targets) if mask >> bit & 1))
    if kind is Cut:
        pairs = [(source, target) for source in targets for target in hosts if source != target]
        return Cut(*rng.choice(pairs or [(targets[0], targets[0])]))
    if kind is Crash:
        return rng.choice([Crash(host, silent) for silent in (False, True) for host in targets])
    if kind is BadLines:
        return BadLines(*rng.choice(list(product((0.1, 0.0, 0.5), (0.0, 0.05, 0.3)))))
    return kind(rng.choice(targets))  # type: ignore[call-arg]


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


__all__ = [*(name for name in globals() if not name.startswith("_")), "PATIENT"]  # noqa: PLE0604
