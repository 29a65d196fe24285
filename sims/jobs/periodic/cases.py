"""The cases of the search of periodic jobs, and how a seed draws one."""

from dataclasses import dataclass
from random import Random
from typing import Literal

Kind = Literal["stop", "cordon", "raise", "crash", "lose", "cut", "pause", "loss", "clock"]
SCENARIOS: dict[str, tuple[Kind, ...]] = {
    "deployments": ("stop", "stop", "cordon", "raise"),
    "clocks": ("clock", "clock", "stop", "crash"),
    "failures": ("crash", "lose", "cut", "pause", "loss", "stop"),
    "everything": ("stop", "cordon", "raise", "crash", "lose", "cut", "pause", "loss", "clock"),
}
CLOCK_STEPS = (-86_400, -3600, -100, -20, -3, 3, 20, 100, 3600, 86_400)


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
    """The upsets come one after another."""

    seed: int = 0
    hosts: str = "abc"
    period: int = 10
    run_time: float = 1
    skews: tuple[float, ...] = ()
    """By how much each host's clock is ahead throughout."""
    upsets: tuple[Upset, ...] = ()
    in_asyncio: bool = False


def scenario_of(seed: int) -> str:
    return list(SCENARIOS)[seed % len(SCENARIOS)]


def draw(seed: int) -> PeriodicCase:
    """Return the case of a seed."""
    random = Random(seed)
    hosts, period = "abcde"[: random.choice([3, 3, 4, 5])], random.choice([2, 5, 15, 40])
    run_time = random.choice([0, 0.2, 1.5, 4, 8])
    skew = random.choice([0, 0.05, 1, 8])
    upsets = []
    for _ in range(random.randint(2, 5)):
        kind, moment = random.choice(SCENARIOS[scenario_of(seed)]), random.choice([0, run_time])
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
    return PeriodicCase(seed, hosts, period, run_time, skews, tuple(upsets), random.random() < 0.5)
