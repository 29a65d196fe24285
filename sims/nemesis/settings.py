"""What the nemesis, the workers and the checker agree on."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import Any

WORK, CHURN, TEMPORARY = GROUPS = "work", "churn", "temporary"
"""Jobs run in WORK. Members of CHURN change only themselves. TEMPORARY is also deleted, and has evictions."""

DIRECTORY, PAIRED = "directory", "paired"
"""The directories that slow callbacks keep of each group: by `watch_group`, and by a join and a leave watch.
Each callback ends with a journal line of that kind."""

Part = int | str
"""A shard or a named key."""
PLAIN, MAJORITY, KEYED = "plain", "majority", "keyed"
SHARDS = {PLAIN: 8, MAJORITY: 2, KEYED: 4}
KEYS = [f"k{number}" for number in range(6)]
PARTS: dict[str, Sequence[Part]] = {job: KEYS if job == KEYED else range(SHARDS[job]) for job in SHARDS}
MAX_CLEANUP = 0.3
"""Seconds that a job's cleanup takes at most."""
PERIODIC, PERIOD = "periodic", 3
"""The key of the periodic job, and its seconds."""

APIS = "trio", "asyncio", "threads"
GRACEFUL_FAULTS = "terminate", "drain", "surge"
OLD_RELEASE = "a8ecec8e"
"""0.13.0, which half of the workers of a mixed history run."""

QUORUM_VERSION = 9
"""The first `Settings.version` in which jobs without a majority lease run once through network faults."""
MIXED_QUORUM_VERSION = 10
"""The first in which that also holds for the workers on `OLD_RELEASE`."""
PERIODIC_VERSION, MIXED_PERIODIC_VERSION = 11, 12
"""The first in which the workers of the checkout, and those on `OLD_RELEASE`, call for the periodic job."""
LONG_CUT = 40.0
"""Seconds in which the others declare a host dead, outwait its claims, and take its shards."""
OLD_SEEDS = 2

CALM_FILE = "calm"
"""Once this file exists in a history's folder, the workers stop changing their memberships."""


@dataclass(frozen=True)
class Settings:
    """The settings of one history. All times are in seconds."""

    seed: int = 0
    workers: int = 3
    faults: Sequence[str] = ()
    is_mixed: bool = False
    old_seeds: int = 0
    """How many of the first workers run the old release, and have no jobs."""
    is_graceful: bool = False
    """Whether workers restart one at a time and no handler raises, so that nothing deserves a warning."""
    storm: float = 42
    """For how long new faults begin."""
    fault_gap: float = 3
    """The mean time between faults."""
    fault_lengths: Sequence[float] = (0.3, 1, 1.7, 2.5, 4, 7, 11, 16)
    long_cuts: float = 0
    """The share of the cuts between hosts that last for `LONG_CUT` instead."""
    max_lost: int | None = None
    """How many hosts may vanish for good. Without a majority, jobs would wait for an operator."""
    settle_timeout: float = 150
    """This exceeds the longest probation, and two backoffs of a job whose token the store has rejected."""
    seed_nodes: int = 3
    """The number of workers that have a fixed port."""
    is_encrypted: bool = True
    """Otherwise the key file has only `plain`, and every start logs a warning."""
    config: dict[str, Any] = field(default_factory=dict)
    """Changes to `Config.lan()`."""
    lease: float = 3
    cleanup: float = 2
    """Like `lease`, an argument of `Majority`."""
    max_moves: int | None = None
    max_load: float = 0
    """The longest time that a shard normally takes to load."""
    pace: float = 0.5
    """The typical time between a worker's changes to one group, and between its requests to one job."""
    version: int = 12
    """The version of the workload. In 1, which 0.6.0 ran, there are no directories, and old workers have no
    `Share`. Hosted members came with 3. Old workers have both since 4. They run 0.8.0 in 5, 0.9.0 in 6,
    0.10.0 in 7, 0.11.0 in 8 and 9, 0.12.0 in 10 and 11, and 0.13.0 since 12. Long cuts and seeds without jobs
    came with 9. The periodic job came with 11, and old workers have it since 12."""

    @property
    def max_callers(self) -> int:
        """The most workers with jobs that can run at once."""
        return self.workers - self.old_seeds + ("surge" in self.faults)


def draw_settings(
    seed: int, faults: Sequence[str], *, is_mixed: bool, is_graceful: bool, has_old_seeds: bool = False
) -> Settings:
    """Draw settings with a subset of `faults`, because some bugs need one fault many times in a row."""
    random = Random(seed)
    workers = 2 * len(APIS) if is_mixed or has_old_seeds else random.randint(5, 7)
    subset = random.sample(faults, random.choice([3, 5, 8, len(faults)]))
    lease, cleanup = random.choice([(6, 4), (3, 2), (3, 2)])
    settings = Settings(
        seed=seed,
        workers=workers,
        faults=GRACEFUL_FAULTS if is_graceful else subset,
        is_mixed=is_mixed,
        is_graceful=is_graceful,
        fault_gap=random.choice([2, 3, 5]),
        seed_nodes=random.choice([3, workers]),
        is_encrypted=random.random() < 0.4 or is_graceful,
        config=random.choice([{}, {}, {"busy_timeout": 4}, {"connections": 0}]),
        lease=lease,
        cleanup=cleanup,
        max_moves=random.choice([None, 1, 3]),
        max_load=random.choice([0, 0.3, 1.5]),
        pace=random.choice([0.5, 1, 2]),
        long_cuts=random.choice([0, 0.3, 0.6]),
        max_lost=workers // 2,
    )
    return replace(settings, old_seeds=OLD_SEEDS, seed_nodes=OLD_SEEDS) if has_old_seeds else settings


@dataclass(frozen=True)
class Role:
    """The settings of one worker process."""

    id: str
    name: str
    """Its member id, which it may share with earlier processes."""
    api: str
    is_old: bool
    has_jobs: bool
    library: str
    """The folder from which it must import gossipgroups."""
    bind: str
    seed_file: str
    """Lists the seeds' current addresses, like a DNS name. Fixed ones could all vanish."""
    keys: str
    slow_file: str
    """While this file exists, its loads do not end."""

    @property
    def hosted_name(self) -> str:
        """The id of the member that it hosts."""
        return f"{self.name}+hosted"

    def read_seeds(self) -> list[str]:
        return Path(self.seed_file).read_text().split()
