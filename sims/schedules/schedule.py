"""Defines schedules and runs them with all invariants checked."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import check_name
from gossipgroups.testing.medium import Line
from sims.ageing.past import NO_PAST, Past
from sims.engine import Watcher
from sims.engine.simulation import JOIN_TIMEOUT
from sims.schedules.fleet import FleetWorld
from sims.schedules.steps import Step
from sims.schedules.world import CALM, CONFIG, World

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
    config: Config = CONFIG
    """The nodes' settings. The default has shorter timeouts than real programs; `{}` is the `lan` preset."""
    grace: bool = False
    """Whether `Config.busy_timeout` applies. Schedules saved by earlier releases lack this field."""
    seeds: int = 0
    """If not 0, the world is a fleet (`fleet.py`), whose seed name resolves to this many slots."""
    dns_lag: float = 0.0
    """Seconds by which a fleet's name server may be out of date."""
    join_timeout: float = JOIN_TIMEOUT
    """Seconds after which a process opens without the whole state."""
    calm_line: Line = CALM
    """The conditions of all links once the faults have ended. The cluster must become quiescent on them."""
    past: Past = NO_PAST
    """What the first processes live through before the head start. Its residents are the slots."""

    @property
    def node_config(self) -> Config:
        """`config`, overridden by `connections` and `grace`, and by `together` and `forget_after` if set."""
        config = self.config if self.connections else self.config.but(connections=0)
        if not self.grace:
            config = config.but(busy_timeout=0.0)
        if self.together != CONFIG.settle_together:
            config = config.but(settle_together=self.together)
        if self.forget_after != CONFIG.forget_after:
            config = config.but(forget_after=self.forget_after)
        return config

    def __post_init__(self) -> None:
        if not 1 <= self.nodes <= MAX_SLOTS:
            raise InvalidValue(f"'nodes' must be between 1 and {MAX_SLOTS}, got {self.nodes}")
        if not 0 <= self.up <= self.nodes:
            raise InvalidValue(
                f"'up' must be between 0 and the number of nodes ({self.nodes}), got {self.up}"
            )
        if not 0 <= self.head_start <= 3600:
            raise InvalidValue(f"'head_start' must be between 0 and 3600 seconds, got {self.head_start}")
        if not 0 <= self.seeds <= self.up:
            raise InvalidValue(f"'seeds' must be between 0 and 'up' ({self.up}), got {self.seeds}")
        if not 0 <= self.dns_lag <= 3600:
            raise InvalidValue(f"'dns_lag' must be between 0 and 3600 seconds, got {self.dns_lag}")
        if not 0 <= self.join_timeout <= 3600:
            raise InvalidValue(f"'join_timeout' must be between 0 and 3600 seconds, got {self.join_timeout}")
        if not 1 <= self.together <= MAX_TOGETHER:
            raise InvalidValue(f"'together' must be between 1 and {MAX_TOGETHER}, got {self.together}")
        if not 0 <= self.recorded <= 1:
            raise InvalidValue(f"'recorded' must be between 0 and 1, got {self.recorded}")
        if not MIN_FORGET_AFTER <= self.forget_after <= CONFIG.forget_after:
            raise InvalidValue(
                f"'forget_after' must be between {MIN_FORGET_AFTER:g} and {CONFIG.forget_after:g} seconds, "
                f"got {self.forget_after}"
            )
        if self.past and not self.up:
            raise InvalidValue("a 'past' needs a running process; set 'up' to at least 1")
        if not self.groups:
            raise InvalidValue("'groups' must not be empty")
        for name in self.groups:
            check_name("group id", name)
        for number, step in enumerate(self.steps):
            for slot in step.places():
                if not 0 <= slot < self.nodes:
                    raise InvalidValue(
                        f"step {number} refers to slot {slot}, but there are only {self.nodes} nodes, "
                        "numbered from 0"
                    )
            group = getattr(step, "group", None)
            if group is not None and group not in self.groups:
                raise InvalidValue(
                    f"step {number} refers to unknown group {group!r}; choose from {', '.join(self.groups)}"
                )


def begin(schedule: Schedule, watchers: Sequence[Watcher] = (), *, checked: bool = True) -> World:
    """Create a schedule's world and start and age its processes, without running any steps."""
    create: Callable[..., World] = World
    if schedule.seeds:
        create = partial(FleetWorld, seeds=schedule.seeds, dns_lag=schedule.dns_lag)
    world = create(
        schedule.seed,
        schedule.nodes,
        groups=schedule.groups,
        config=schedule.node_config,
        sealed=schedule.sealed,
        recorded=schedule.recorded,
        threads=schedule.threads,
        watchers=watchers,
        checked=checked,
    )
    world.simulation.join_timeout = schedule.join_timeout
    world.calm_line = schedule.calm_line
    world.past = schedule.past
    for slot in range(schedule.up):
        world.start(slot)
    if schedule.past:
        world.age()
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
