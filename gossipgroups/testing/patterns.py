"""Everyday combinations of faults, which independent draws would rarely produce, and the delays of steps."""

from collections.abc import Callable, Collection, Sequence
from random import Random

from gossipgroups.testing.hosts import host_of
from gossipgroups.testing.steps import BadLines, Busy, Crash, Partition, Pause, Start, Step, Stop, Tick

Range = tuple[float, float]
"""A start and a width, in seconds."""
Actions = list[Step | float]
"""Steps, and the seconds between them."""
Pattern = Callable[[Random, int], Actions]
"""Draws related faults, with their delays and recoveries. The number is the limit on faults."""

WAITS = ((0, 0), (1, 1), (0.1, 1), (5, 1), (20, 1), (0, 0.1), (10, 1), (0, 10))
"""Ranges of the delay after a step. They fall within a handover, a probe period and a suspicion timeout, and
past removal."""
START_WAITS = ((0, 0.5), (0, 1), (0, 1.5), (0, 3))
"""Ranges of the delay after a `Start`, so that the next step meets a program that is still starting."""
ROLLOUT_WAITS = ((0, 0.5), (0, 1), (0, 3), (5, 5))
"""Ranges of the delay between one host's start and the next one's exit. A rollout keeps to one of them."""
RESTART_WAITS = ((0, 0), (0, 1))
"""Ranges of the time in which a supervisor restarts a program."""
DRAIN_WAITS = ((0, 1), (0, 0.1))
"""Ranges of the time for which a host drains before its machine is lost."""
HANG_WAITS = ((5, 1), (1, 10))
"""Ranges of the time for which a program hangs before its machine reboots."""
SILENCE_WAITS = ((10, 20),)
"""Ranges of the time for which a host is silent, so that buffers fill and timeouts expire."""
EARLY_WAITS = ((0, 0.5), (0, 3))
"""Ranges of the time from a fault to a tick. The owner prepares a run in the last half second."""
RUN_WAITS = ((0, 0.1), (0, 1), (0, 1), (0, 3), (0, 10))
"""Ranges of the time from a tick to a fault, for short and long runs."""
WAIT_DIGITS = 4
"""The decimal places of a delay."""

FEWEST_FAULTS = 2
"""The limit on faults that every pattern can keep to."""
MOST_INTERRUPTIONS = 8
LASTING_INTERRUPTIONS = (0, 1, 1, 2, 2)
"""How many of the hosts that exit during the last start stay down."""
PLAIN_WEIGHT = 6
"""The weight of the schedules that begin without a pattern."""


def draw_wait(rng: Random, ranges: Sequence[Range]) -> float:
    """Draw one of the ranges, and one of a thousand positions in it."""
    start, width = rng.choice(ranges)
    return round(start + width * rng.randrange(1000) / 1000, WAIT_DIGITS)


def add_tick(rng: Random, actions: Actions) -> Actions:
    """Usually add a `Tick`, so that the first fault meets a tick that is due or running, or all precede it.

    A pattern keeps its timing. There is no second `Tick`, which would make the clocks jump in mid-play.
    """
    first_wait, *rest = actions
    return rng.choice(
        [
            actions,
            [*actions, Tick()],
            [first_wait, Tick(early=draw_wait(rng, EARLY_WAITS)), *rest],
            *[[first_wait, Tick(), draw_wait(rng, RUN_WAITS), *rest]] * 3,
        ]
    )


class Patterns:
    """The patterns that use only these types of fault, on these hosts and workers."""

    def __init__(self, faults: Collection[type[Step]], targets: Sequence[str]) -> None:
        self._targets = list(dict.fromkeys(targets))
        self._losable = [name for name in self._targets if host_of(name) in self._targets]
        """The targets whose machine may fail too, because it has no spare worker."""
        self._exits: list[Callable[[str], Crash | Stop]] = []
        self._silences: list[Callable[[str], Step]] = []
        if Crash in faults:
            self._exits += [Crash, self._lose_machine]
            self._silences.append(self._lose_machine)
        if Stop in faults:
            self._exits += [Stop, Stop]  # as frequent as both kinds of crash
        if Partition in faults:
            self._silences.append(lambda host: Partition({host}))
        if Pause in faults:
            self._silences.append(Pause)

        self._weights = self._weigh_patterns(faults)

    def _weigh_patterns(self, faults: Collection[type[Step]]) -> dict[Pattern | None, int]:
        """Return the weight of each pattern that is possible. `None` stands for no pattern."""
        can_exit = bool(self._exits)
        can_restart_several = can_exit and len(self._targets) > 1
        can_lose_machine = Crash in faults and bool(self._losable)
        table: list[tuple[Pattern | None, int, bool]] = [
            (None, PLAIN_WEIGHT, True),
            (self._interrupt_starts, 6, can_exit),
            (self._restart_in_turn, 2, can_restart_several),
            (self._restart_together, 1, can_restart_several),
            (self._fall_silent, 2, bool(self._silences and self._losable)),
            (self._lose_while_draining, 1, can_lose_machine and Stop in faults),
            (self._exit_during_transfers, 2, can_exit and BadLines in faults),
            (self._hang_and_reboot, 3, can_lose_machine and Busy in faults),
        ]
        return {pattern: weight for pattern, weight, is_possible in table if is_possible}

    def draw(self, rng: Random, most: int) -> Actions:
        """Return the beginning of a schedule, which may be empty, with at most `most` faults."""
        [pattern] = rng.choices(list(self._weights), list(self._weights.values()))
        return [] if pattern is None or most < FEWEST_FAULTS else pattern(rng, most)

    def _lose_machine(self, name: str) -> Crash:
        return Crash(host_of(name), silent=True) if name in self._losable else Crash(name)

    def _restart_in_turn(self, rng: Random, most: int) -> Actions:
        end, pace = rng.choice(self._exits), rng.choice(ROLLOUT_WAITS)
        first, *others = rng.sample(self._targets, min(len(self._targets), most))
        actions = _restart(rng, end, first)
        for host in others:
            actions += [draw_wait(rng, [pace]), *_restart(rng, end, host)]
        return actions

    def _interrupt_starts(self, rng: Random, most: int) -> Actions:
        """Each exit falls within the previous start, of the same host or of another.

        A restart would hide that the starting program has missed an exit, so the last hosts stay down.
        """
        count = min(rng.randint(FEWEST_FAULTS, MOST_INTERRUPTIONS), most)
        lasting = min(rng.choice(LASTING_INTERRUPTIONS), count - 1, len(self._targets) - 1)
        first, *others = restarted = rng.choices(self._targets, k=count - lasting)
        actions = _restart(rng, rng.choice(self._exits), first)
        for host in others:
            actions += [draw_wait(rng, START_WAITS), *_restart(rng, rng.choice(self._exits), host)]
        for host in rng.sample([host for host in self._targets if host != restarted[-1]], lasting):
            actions += [draw_wait(rng, START_WAITS), rng.choice(self._exits)(host)]
        return actions

    def _restart_together(self, rng: Random, most: int) -> Actions:
        (first, second), end = rng.sample(self._targets, 2), rng.choice(self._exits)
        exits = [end(first), end(second)]
        return [*exits, draw_wait(rng, WAITS), *(Start(step.host) for step in exits)]

    def _fall_silent(self, rng: Random, most: int) -> Actions:
        silence = rng.choice(self._silences)
        return [silence(host_of(rng.choice(self._losable))), draw_wait(rng, SILENCE_WAITS)]

    def _lose_while_draining(self, rng: Random, most: int) -> Actions:
        host = rng.choice(self._losable)
        return [Stop(host), draw_wait(rng, DRAIN_WAITS), self._lose_machine(host)]

    def _exit_during_transfers(self, rng: Random, most: int) -> Actions:
        # On slow links, requests are often under way, especially those of a program that has just started.
        return [BadLines(latency=0.3), draw_wait(rng, WAITS), *self._interrupt_starts(rng, most - 1)]

    def _hang_and_reboot(self, rng: Random, most: int) -> Actions:
        # The hung program's kernel accepts requests, which then get neither a reply nor a reset.
        host = rng.choice(self._losable)
        return [Busy(host), draw_wait(rng, HANG_WAITS), self._lose_machine(host), Start(host_of(host))]


def _restart(rng: Random, end: Callable[[str], Crash | Stop], host: str) -> Actions:
    step = end(host)
    return [step, draw_wait(rng, RESTART_WAITS), Start(step.host)]
