"""The cases of the search of periodic jobs, and how a seed draws one."""

from dataclasses import dataclass
from random import Random
from typing import Literal, get_args

from gossipgroups import Config
from sims.harness.programs import BACKENDS, Backend

Kind = Literal[
    "stop", "stop all", "cordon", "raise", "crash", "lose", "cut", "pause", "busy", "loss", "clock"
]
"""With "stop all", SIGTERM also ends the children of a process, as it does under systemd."""
SCENARIOS: dict[str, tuple[Kind, ...]] = {
    "deployments": ("stop", "stop", "stop all", "cordon", "raise", "busy"),
    "clocks": ("clock", "clock", "stop", "crash"),
    "failures": ("crash", "lose", "cut", "pause", "busy", "loss", "stop"),
    "everything": get_args(Kind),
}
CLOCK_STEPS = (-86_400, -3600, -100, -20, -3, 3, 20, 100, 3600, 86_400)
DRAIN_TIMEOUT = Config.lan().drain_timeout
GRACE = DRAIN_TIMEOUT / 2
"""Seconds for which a stop lets a run go on. The other half of `drain_timeout` is for its cleanup."""


@dataclass(frozen=True)
class Upset:
    """A fault. It begins at a moment relative to a tick, because the rules matter most around one."""

    kind: Kind
    host: str | None
    """`None` stands for the owner."""
    after_tick: float
    length: float
    offset: float = 0
    """That of a clock, which the next upset finds still wrong."""


@dataclass(frozen=True)
class PeriodicCase:
    """The upsets come one after another, except that a wrong clock or a busy process lasts into the next."""

    seed: int = 0
    hosts: str = "abc"
    period: int = 10
    run_time: float = 1
    skews: tuple[float, ...] = ()
    """By how much each host's clock is ahead throughout."""
    upsets: tuple[Upset, ...] = ()
    in_asyncio: bool = False
    in_threads: bool = False
    heeds_stop: bool = True
    """Otherwise a run ignores `stop` in threads, is one blocking call in asyncio, and is shielded in trio."""
    cleanup: float = 0
    """Seconds that a run takes to end once it has been interrupted."""
    round_trip: float = 0
    """That of all links, unless it is 0, which stands for the simulator's default."""

    @property
    def backend(self) -> Backend:
        return "threads" if self.in_threads else "asyncio" if self.in_asyncio else "trio"


def scenario_of(seed: int) -> str:
    return list(SCENARIOS)[seed % len(SCENARIOS)]


def draw(seed: int) -> PeriodicCase:
    """Return the case of a seed."""
    random = Random(seed)
    hosts, period = "abcde"[: random.choice([3, 3, 4, 5])], random.choice([2, 5, 15, 40, 40, 60])
    backend, heeds_stop = random.choice(BACKENDS), random.random() < 0.5
    run_times = [0, 0.2, 1.5, 4, 8]
    if heeds_stop or backend != "trio":  # a stop need not await a shield for longer than `drain_timeout`
        run_times += [7, 14, 25]
    run_time = random.choice(run_times)
    skew = random.choice([0, 0.05, 1, 8])
    upsets = []
    for _ in range(random.randint(2, 5)):
        kind = random.choice(SCENARIOS[scenario_of(seed)])
        # The last of these lets the run end just as a stop loses its patience.
        moment = random.choice([0, run_time, run_time * random.random(), run_time - GRACE])
        upsets.append(
            Upset(
                kind,
                random.choice([None, None, None, *hosts[:2]]),
                round(moment + random.choice([0.005, 0.5, 3, 12]) * random.uniform(-1, 1), 4),
                random.choice([0.1, 2, 6, 15, 35]),
                random.choice(CLOCK_STEPS) if kind == "clock" else 0,
            )
        )
    skews = tuple(round(random.uniform(-skew, skew), 3) for _ in hosts)
    return PeriodicCase(
        seed,
        hosts,
        period,
        run_time,
        skews,
        tuple(upsets),
        in_asyncio=backend == "asyncio",
        in_threads=backend == "threads",
        heeds_stop=heeds_stop,
        cleanup=random.choice([0, 0, 1, 0.9 * GRACE]) if heeds_stop else 0,
        round_trip=random.choice([0, 0, 0.2]),
    )
