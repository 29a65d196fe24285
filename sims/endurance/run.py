"""Runs one fault condition in virtual time and records memory, traffic, logs and recovery."""

import logging
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from math import inf
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import trio
from trio.testing import MockClock

from gossipgroups import Config
from gossipgroups.config import MAX_BUSY_TIMEOUT
from sims.endurance.cluster import HEARTBEAT_PERIODS, Cluster
from sims.endurance.conditions import CONDITIONS
from sims.endurance.memory import measure

HOUR, DAY = 3600.0, 86_400.0
UPTIME = 12 * 365 * DAY
"""The initial clock value: large enough to expose float precision loss and overflow a 32-bit probe clock."""
SAMPLES = 9
BRIEF_PERIODS = 5 * HEARTBEAT_PERIODS
"""The length of the brief fault in probe periods: enough for a lease to expire."""
RECOVERY_TIMEOUT = 900.0
SLOWED = ("_period", "_timeout", "_timeout_min", "_interval", "_retry", "_deadline")
"""Suffixes of the `Config` fields that `Plan.slowdown` multiplies."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A fault condition and the parameters of its run."""

    condition: str
    hours: float = 72.0
    nodes: int = 3
    slowdown: float = 20.0
    seed: int = 0

    def __post_init__(self) -> None:
        shortest = 2 * SAMPLES * HEARTBEAT_PERIODS * self.slowdown * Config.lan().probe_period / HOUR
        if not shortest <= self.hours < inf:
            raise ValueError(
                f"{self.hours:g} hours is not a valid duration at a slowdown of {self.slowdown:g}: "
                f"detecting growth needs a finite duration of at least {shortest:g} hours"
            )

    @property
    def config(self) -> Config:
        """The `lan` preset, with its timers multiplied by `slowdown`."""
        lan = Config.lan()
        slowed = [setting.name for setting in fields(lan) if setting.name.endswith(SLOWED)]
        values = {name: getattr(lan, name) * self.slowdown for name in slowed if getattr(lan, name)}
        values["busy_timeout"] = min(values["busy_timeout"], MAX_BUSY_TIMEOUT)
        return lan.but(**values)


@dataclass(slots=True)
class Recording:
    """The observations of one run."""

    errors: list[str] = field(default_factory=list)
    memory: list[dict[str, float]] = field(default_factory=list)
    """Collection sizes at each sample, keyed by host and collection name."""
    activity: list[Counter[str]] = field(default_factory=list)
    """For each sample, the cluster's datagrams, bytes, log lines and warnings since the previous one."""
    last_warning: str = ""
    had_effect: bool = False
    """Whether the cluster was unhealthy just before the fault was cleared."""
    recovery: float = inf
    """Seconds from clearing the fault until the cluster was healthy."""
    symptom: str | None = None
    """The health problem that remained at the end of the run, if any."""


def record(plan: Plan, *, brief: bool) -> Recording:
    """Inject the fault briefly or for `plan.hours`, clear it, and wait for recovery."""
    recording = Recording()
    clock = MockClock(autojump_threshold=0)
    clock.jump(UPTIME)
    with (
        TemporaryDirectory() as directory,
        _capture_log(recording) as totals,
        patch("trio.to_thread.run_sync", _run_inline),
    ):
        try:
            trio.run(_run, plan, brief, Path(directory), totals, recording, clock=clock)
        except Exception:
            recording.errors.append(traceback.format_exc())
    return recording


async def _run(plan: Plan, brief: bool, directory: Path, totals: Counter[str], recording: Recording) -> None:
    config = plan.config
    if not brief:  # tombstones must begin to expire by the end of the warm-up
        config = config.but(forget_after=min(config.forget_after, plan.hours * HOUR / 3))
    async with trio.open_nursery() as nursery:
        cluster = Cluster(plan.nodes, config, plan.seed, directory, nursery)
        async with CONDITIONS[plan.condition](cluster):
            await trio.sleep(config.probe_period)  # lets a crashed process unwind
            if brief:
                await trio.sleep(BRIEF_PERIODS * config.probe_period)
            else:
                await _sample(cluster, plan.hours * HOUR, totals, recording)
            # A crash loop is healthy half of the time.
            limit = HEARTBEAT_PERIODS * config.probe_period
            recording.had_effect = await _time_until(cluster, healthy=False, limit=limit) < inf
        recording.recovery = await _time_until(cluster, healthy=True, limit=RECOVERY_TIMEOUT)
        recording.symptom = cluster.symptom()
        nursery.cancel_scope.cancel()


async def _sample(cluster: Cluster, seconds: float, totals: Counter[str], recording: Recording) -> None:
    # A restarted process begins afresh, so its sizes say nothing about growth.
    tasks = {application.host: application.task for application in cluster.applications}
    for _ in range(SAMPLES):
        before = totals.copy()
        await trio.sleep(seconds / SAMPLES)
        sent = [application.sent() for application in cluster.applications]
        totals["datagrams"], totals["bytes"] = map(sum, zip(*sent, strict=True))
        recording.activity.append(totals - before)
        recording.memory.append(
            {
                f"{host} {name}": size
                for host, task in tasks.items()
                if task is not None
                for name, size in measure(task).items()
            }
        )


async def _time_until(cluster: Cluster, *, healthy: bool, limit: float) -> float:
    """Return the seconds until the cluster is stably healthy (or unhealthy), or infinity on timeout."""
    period = cluster.config.probe_period
    began = since = trio.current_time()
    while since - began < limit:
        await trio.sleep(period / 4)
        if (cluster.symptom() is None) != healthy:
            since = trio.current_time()
        elif trio.current_time() - since >= 3 * period:
            return since + period / 4 - began
    return inf


async def _run_inline(function: Callable[..., object], *args: object, **options: object) -> object:
    """Run a function without a worker thread, because virtual time would advance while the thread ran."""
    return function(*args)


@contextmanager
def _capture_log(recording: Recording) -> Iterator[Counter[str]]:
    totals: Counter[str] = Counter()

    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            text = self.format(record)
            totals["lines"] += 1
            if record.levelno >= logging.ERROR:
                recording.errors.append(text)
            elif record.levelno >= logging.WARNING:
                totals["warnings"] += 1
                if len(recording.activity) < SAMPLES:
                    recording.last_warning = text

    logger = logging.getLogger("gossipgroups")
    level = logger.level
    logger.setLevel(logging.INFO)
    try:
        with patch.multiple(logger, handlers=[Handler()], propagate=False):
            yield totals
    finally:
        logger.setLevel(level)
