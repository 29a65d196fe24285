"""The simplifications that are tried on a failing schedule, in order. `shrinking.py` has hypothesis try them.

A single crash is tried first, because it exposes many bugs and leaves nothing to simplify. Steps are then
removed, in halves, then quarters and so on. A removal leaves the other steps at their times, because a
failure often depends on the phase of the program's timers. The waits are shortened afterwards.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial

from gossipgroups.testing.hosts import host_of, is_worker, workers_of
from gossipgroups.testing.patterns import WAIT_DIGITS, Actions
from gossipgroups.testing.schedule import Schedule
from gossipgroups.testing.steps import (
    BadLines,
    Busy,
    Cordon,
    Crash,
    Cut,
    Off,
    Partition,
    Pause,
    Resume,
    Start,
    Step,
    Stop,
    Tick,
    Uncordon,
    Wait,
)

ROUND_WAITS = (20.0, 5.0, 1.0)
"""The seconds to which a wait that cannot be removed is cut in turn, while the schedule still fails."""
ROUND_DIGITS = (0, 1, 2)
"""The numbers of decimal places to which a wait is truncated otherwise."""
LOST_MACHINES = 2
"""The number of hosts whose lost machine is tried as the only step. It does what a long outage does, without
a wait. The second host is for programs in which the first has a role of its own."""


@dataclass(frozen=True, eq=False)
class Custom(Step):
    """Wraps a step from the user's strategy, which may be removed, but neither compared nor changed."""

    step: Step


@dataclass(frozen=True, slots=True)
class Draft:
    """A schedule whose steps keep their positions, so that an edit can refer to one."""

    steps: tuple[Step | None, ...]
    """A removed step is `None`."""
    waits: tuple[float, ...]
    """The seconds before each step, and after the last. They are 0 before a removed step."""
    seed: int

    @classmethod
    def from_actions(cls, actions: Actions, seed: int) -> Draft:
        """Return the draft of a schedule that no edit has changed."""
        steps: list[Step] = []
        waits = [0.0]
        for action in actions:
            if isinstance(action, Step):
                steps.append(action)
                waits.append(0.0)
            else:
                waits[-1] = round(waits[-1] + action, WAIT_DIGITS)
        return cls(tuple(steps), tuple(waits), seed)

    def to_schedule(self, hosts: tuple[str, ...]) -> Schedule:
        """Return the schedule, in which a wait of 0 is no step."""
        steps: list[Step] = []
        for seconds, step in zip(self.waits, (*self.steps, None), strict=True):
            if seconds:
                steps.append(Wait(seconds))
            if step is not None:
                steps.append(step.step if isinstance(step, Custom) else step)
        return Schedule(hosts, tuple(steps), self.seed)


Edit = Callable[[Draft], Draft]
"""Returns a simpler draft, or an equal one if it does not apply."""


def edits_of(draft: Draft, faults: Collection[type[Step]], targets: Sequence[str]) -> Iterator[Edit]:
    """Yield the edits of a new draft, which keep to these types of fault and to the hosts that may fail."""
    targets = list(dict.fromkeys(targets))
    if Crash in faults:
        yield partial(_reduce_to, Crash(targets[0]))
        for host in _machines(targets)[:LOST_MACHINES]:
            yield partial(_reduce_to, Crash(host, silent=True))
    for block in _blocks(len(draft.steps)):
        yield partial(_remove_steps, block)
    yield partial(replace, seed=0)
    for position in range(len(draft.waits)):
        yield partial(_change_wait, position, lambda seconds: 0.0)
        for _ in ROUND_WAITS:
            yield partial(_change_wait, position, _next_round_wait)
        for digits in ROUND_DIGITS:
            yield partial(_change_wait, position, partial(_truncate, digits))
    for position, step in enumerate(draft.steps):
        may_become_a_lost_machine = position == 0
        if may_become_a_lost_machine or _milder_form(step) is not None:
            yield partial(_make_milder, position)
    yield partial(_use_first_hosts, targets)
    if any(map(is_worker, targets)):
        for position in range(len(draft.steps)):
            yield partial(_narrow_to_worker, targets, position)


def _machines(targets: Sequence[str]) -> list[str]:
    return [name for name in targets if not is_worker(name)]


def _blocks(count: int) -> list[range]:
    """Return the halves of these positions, then the quarters and so on, down to single ones."""
    blocks = [range(count)]
    for block in blocks:
        if len(block) > 1:
            middle = (len(block) + 1) // 2
            blocks += [block[middle:], block[:middle]]
    # Without any step, a schedule is hardly ever worth a play: the search has begun with such a one.
    return blocks[1:] or blocks


def _remove_steps(block: range, draft: Draft) -> Draft:
    if all(draft.steps[position] is None for position in block):
        return draft
    steps, waits = list(draft.steps), list(draft.waits)
    for position in block:
        steps[position] = None
    for position, step in enumerate(steps):
        if step is None:
            waits[position + 1] = round(waits[position] + waits[position + 1], WAIT_DIGITS)
            waits[position] = 0.0
    return Draft(tuple(steps), tuple(waits), draft.seed)


def _change_wait(position: int, change: Callable[[float], float], draft: Draft) -> Draft:
    if not draft.waits[position]:
        return draft
    waits = list(draft.waits)
    waits[position] = change(waits[position])
    return Draft(draft.steps, tuple(waits), draft.seed)


def _next_round_wait(seconds: float) -> float:
    return next((shorter for shorter in ROUND_WAITS if shorter < seconds), seconds)


def _truncate(digits: int, seconds: float) -> float:
    whole, _, fraction = f"{seconds:.{WAIT_DIGITS}f}".partition(".")
    return float(f"{whole}.{fraction[:digits]}")


def _milder_form(step: Step | None) -> Step | None:
    if isinstance(step, Crash) and step.silent:
        return Crash(step.host)
    if isinstance(step, BadLines) and step.loss and step.latency:
        return BadLines(latency=step.latency)
    if isinstance(step, Tick) and step.early:
        return Tick()
    return None


def _make_milder(position: int, draft: Draft) -> Draft:
    if (milder := _milder_form(draft.steps[position])) is None:
        return draft
    steps = list(draft.steps)
    steps[position] = milder
    return Draft(tuple(steps), draft.waits, draft.seed)


def _narrow_to_worker(targets: Sequence[str], position: int, draft: Draft) -> Draft:
    steps = list(draft.steps)
    match step := steps[position]:
        case Crash(host, silent=False) | Stop(host) | Busy(host) if workers := workers_of(host, targets):
            steps[position] = replace(step, host=workers[0])
            return replace(draft, steps=tuple(steps))
    return draft


def _reduce_to(step: Step, draft: Draft) -> Draft:
    steps = [kept for kept in draft.steps if kept is not None]
    waits = [seconds for seconds in draft.waits if seconds]
    length = len(steps) + len(waits)
    if length <= 1:
        return draft
    removed = (None,) * (len(draft.steps) - 1)
    return Draft((step, *removed), (0.0,) * len(draft.waits), seed=0)


def _use_first_hosts(targets: Sequence[str], draft: Draft) -> Draft:
    """Rename the hosts in their order of appearance. If that passes, the reader knows that they matter."""
    names: dict[str, str] = {}

    def rename(host: str) -> str:
        if host in targets and host not in names:
            if is_worker(host):
                machine = rename(host_of(host))
                unused = (name for name in workers_of(machine, targets) if name not in names.values())
                names[host] = next(unused, machine)  # the new machine may have fewer workers
            else:
                names[host] = next(name for name in _machines(targets) if name not in names.values())
        return names.get(host, host)

    def rename_in(step: Step | None) -> Step | None:
        match step:
            case Crash() | Stop() | Start() | Off() | Pause() | Busy() | Resume() | Cordon() | Uncordon():
                return replace(step, host=rename(step.host))
            case Cut(source, target):
                return Cut(rename(source), rename(target))
            case Partition(hosts):
                renamed = {rename(host) for host in targets if host in hosts}
                return Partition(renamed | hosts.difference(targets))
        return step

    return replace(draft, steps=tuple(map(rename_in, draft.steps)))
