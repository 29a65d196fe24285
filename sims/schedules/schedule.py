"""Defines schedules and runs them with all invariants checked."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import check_name
from sims.engine import Watcher
from sims.schedules.steps import Step
from sims.schedules.world import CONFIG, World

MAX_SLOTS = 1024
MIN_FORGET_AFTER = 10.0
"""The shortest `forget_after` that a schedule may have, in seconds."""
MAX_TOGETHER = 1_000_000


@dataclass(frozen=True, slots=True)
class Schedule:
    """The complete input of a simulation run."""

    seed: int
    """The seed for all randomness, such as latencies, losses and node ids."""
    nodes: int
    """The number of slots, each of which runs at most one process."""
    up: int
    """The number of processes started initially."""
    head_start: float = 0.0
    """Seconds before the first step. With 0, the nodes do not know each other yet."""
    together: int = CONFIG.settle_together
    """`Config.settle_together`."""
    groups: tuple[str, ...] = ("red",)
    """The groups that steps may name."""
    sealed: bool = False
    """Whether the cluster uses encryption."""
    recorded: float = 0.0
    """The fraction of datagrams that the attacker captures."""
    forget_after: float = CONFIG.forget_after
    """`Config.forget_after`, in seconds."""
    threads: bool = False
    """Whether nodes coalesce their wake-ups, as if they shared a thread."""
    steps: tuple[Step, ...] = ()
    connections: bool = False
    """Whether TCP connections are enabled. Schedules saved by the first release lack this field."""

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= MAX_SLOTS:
            raise InvalidValue(f"nodes is {self.nodes}: it must be 1 to {MAX_SLOTS}")
        if not 0 <= self.up <= self.nodes:
            raise InvalidValue(f"up is {self.up}: it must be 0 to {self.nodes}, the number of nodes")
        if not 0 <= self.head_start <= 3600:
            raise InvalidValue(f"head_start is {self.head_start}: it must be 0 to 3600 seconds")
        if not 1 <= self.together <= MAX_TOGETHER:
            raise InvalidValue(f"together is {self.together}: it must be 1 to {MAX_TOGETHER} scopes")
        if not 0 <= self.recorded <= 1:
            raise InvalidValue(f"recorded is {self.recorded}: it must be between 0 and 1")
        if not MIN_FORGET_AFTER <= self.forget_after <= CONFIG.forget_after:
            raise InvalidValue(
                f"forget_after is {self.forget_after}: "
                f"it must be {MIN_FORGET_AFTER:g} to {CONFIG.forget_after:g} seconds"
            )
        if not self.groups:
            raise InvalidValue("groups is empty: name at least one")
        for name in self.groups:
            check_name("group id", name)
        for number, step in enumerate(self.steps):
            for slot in step.places():
                if not 0 <= slot < self.nodes:
                    raise InvalidValue(
                        f"step {number} names place {slot}: there are {self.nodes} nodes, numbered from 0"
                    )
            group = getattr(step, "group", None)
            if group is not None and group not in self.groups:
                raise InvalidValue(
                    f"step {number} names group {group!r}: groups are {', '.join(self.groups)}"
                )


def begin(schedule: Schedule, watchers: Sequence[Watcher] = ()) -> World:
    """Create a schedule's world and start its processes, without running any steps."""
    world = World(
        schedule.seed,
        schedule.nodes,
        groups=schedule.groups,
        config=CONFIG.but(
            settle_together=schedule.together,
            forget_after=schedule.forget_after,
            connections=CONFIG.connections if schedule.connections else 0,
        ),
        sealed=schedule.sealed,
        recorded=schedule.recorded,
        threads=schedule.threads,
        watchers=watchers,
    )
    for slot in range(schedule.up):
        world.start(slot)
    world.simulation.advance(schedule.head_start)
    return world


def finish(schedule: Schedule, world: World) -> None:
    """Run all steps and wait for quiescence. Raises `Broken` on an invariant violation."""
    for step in schedule.steps:
        step.take(world)
    world.quiesce()


def replay(schedule: Schedule, watchers: Sequence[Watcher] = ()) -> World:
    """Run a schedule from start to finish. Raises `Broken` on an invariant violation."""
    world = begin(schedule, watchers)
    finish(schedule, world)
    return world


def failure(schedule: Schedule) -> Exception | None:
    """Run a schedule and return the exception that it raised, or `None` if it passed."""
    try:
        replay(schedule)
    except Exception as error:
        return error
    return None
