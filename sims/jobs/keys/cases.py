"""The cases of the search of named keys, and how a seed draws one."""

from dataclasses import dataclass
from random import Random
from typing import Literal

from gossipgroups import Config
from sims.harness.programs import Backend
from sims.jobs.plain.cases import Replayable

SCENARIOS = ("keys, growth", "keys, rollout", "keys, both", "keys, rollout")
BACKENDS: tuple[Backend, ...] = (*("trio", "asyncio") * 3, "threads")
"""A thread for each key takes four times the CPU time."""
MAX_PROCESSES = 9


@dataclass(frozen=True, repr=False)
class Change(Replayable):
    """The workers of a host start for the first time, restart, or are busy for `pause` seconds."""

    kind: Literal["add", "restart", "busy"]
    host: str
    pause: float = 0.0
    """Seconds until the next change."""


@dataclass(frozen=True, repr=False)
class KeysCase(Replayable):
    """Each letter of `hosts` is a seed, which runs from the start. The changes come one after another."""

    hosts: str = "abc"
    workers: int = 1
    """The number of processes on each host."""
    keys: int = 100
    cleanup: float = 0.0
    """Seconds that a key takes to end."""
    changes: tuple[Change, ...] = ()
    backend: Backend = "asyncio"
    round_trip: float = 0.0
    """That of all links, unless it is 0, which stands for the simulator's default."""
    seed: int = 0

    @property
    def key_names(self) -> list[str]:
        """They depend on the seed, so that the cases fill different shards."""
        return [f"tenant-{self.seed}-{number}" for number in range(self.keys)]

    @property
    def all_hosts(self) -> list[str]:
        return [*self.hosts, *(change.host for change in self.changes if change.kind == "add")]


def is_drawn_by(seed: int) -> bool:
    """Return whether a seed of `--share` draws named keys. The other seeds still cover all its scenarios."""
    return seed % 3 == 2


def scenario_of(seed: int) -> str:
    return SCENARIOS[seed % len(SCENARIOS)]


def draw(seed: int) -> KeysCase:
    """Return the case of a seed."""
    random, scenario = Random(f"keys {seed}"), scenario_of(seed)
    hosts = random.choice(["ab", "abc", "abc", "abcd"])
    newcomers = "" if scenario == "keys, rollout" else "vwxyz"[: random.randint(1, 5)]
    workers = min(random.choice([1, 2, 3, 3]), MAX_PROCESSES // len(hosts + newcomers))
    cleanup = round(random.choice([0, 1, 1, 1]) * random.uniform(0, 0.95) * Config.lan().drain_timeout, 1)
    # Most changes come while the keys that the last one has moved still clean up.
    pace = random.choice([0.5, 2, 15, cleanup / 2, cleanup / 2, cleanup])

    def pause() -> float:
        return round(pace * random.uniform(0.7, 1.3), 1)

    changes = [Change("add", host, pause()) for host in newcomers]
    if scenario != "keys, growth":
        changes += [Change("restart", host, pause()) for host in hosts]
    if random.random() < 0.2:
        changes.append(Change("busy", random.choice(hosts), pause()))
    random.shuffle(changes)
    keys, backend = random.choice([100, 100, 150, 300]), random.choice(BACKENDS)
    return KeysCase(hosts, workers, keys, cleanup, tuple(changes), backend, random.choice([0, 0, 0.2]), seed)
