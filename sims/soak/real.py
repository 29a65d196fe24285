"""Real-time soak test: an encrypted five-process cluster on loopback under continuous churn.

Memory metrics that the platform lacks are omitted rather than reported as 0; the interpreter's block count is
always available. No faults are injected, so a missing node or a rejected datagram is an error.
"""

import os
import random
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from gossipgroups import Key, KeyFile, KeyRing
from gossipgroups.formatting.tables import Cell
from sims.processes.cluster import WORKER_TIMEOUT, Cluster
from sims.processes.group import NAMES, group_of
from sims.processes.progress import Progress
from sims.processes.worker import GROUP
from sims.soak.growth import Tolerance, Verdict, judge, table
from sims.tables import Table

GRACE = 5.0
"""Seconds for the last changes to converge, before the views are compared."""
GROUPS = [GROUP, *(f"soak-{number}" for number in range(3))]
KINDS = {"rss": "RSS, KiB", "pss": "PSS, KiB", "uss": "USS, KiB", "blocks": "allocated blocks"}
TOLERANCES = {
    # Kernel metrics grow in whole pages and arenas.
    "rss": Tolerance(0.005, 64, 0.005, 128),
    "pss": Tolerance(0.005, 64, 0.005, 128),
    "uss": Tolerance(0.005, 64, 0.005, 128),
    # Includes uncollected garbage, which affects the peak far more than the median.
    "blocks": Tolerance(0.005, 100, 0.02, 500),
}


@dataclass(frozen=True, slots=True)
class Plan:
    """Soak parameters. Times are in seconds, and `rate` is cluster-wide changes per second."""

    seconds: float
    rate: float
    every: float
    """Sampling interval."""
    preset: str = "lan"
    limit: float = 60.0
    """Timeout for each wait."""


@dataclass(slots=True)
class Result:
    """The samples of each process, and any errors."""

    changes: int = 0
    cache: list[int | None] = field(default_factory=list)
    """RSS of each process in KiB, before and then after filling the register cache."""
    samples: dict[str, list[dict[str, Any]]] = field(default_factory=lambda: {name: [] for name in NAMES})
    suspicions: int = 0
    failures: int = 0
    differences: list[str] = field(default_factory=list)
    """Groups whose final membership differs between nodes."""

    def verdicts(self) -> list[Verdict]:
        """Check each available memory metric of each process for growth."""
        verdicts = []
        for kind, title in KINDS.items():
            for name, samples in self.samples.items():
                values = [sample[kind] for sample in samples]
                if None not in values:
                    verdicts.append(judge(f"{title}: {name}", values, TOLERANCES[kind]))
        return verdicts

    def problems(self) -> list[str]:
        """Return a message for each failed check."""
        problems = [verdict.complaint for verdict in self.verdicts() if verdict.grew]
        if not self.changes:
            problems.append("no membership changes occurred during the soak")
        if self.failures:
            problems.append(f"{self.failures} false deaths")
        for name, samples in self.samples.items():
            if short := sum(sample["live"] != [len(NAMES)] for sample in samples):
                problems.append(f"{name} had an incomplete live set in {short} of {len(samples)} samples")
            if refused := samples[-1]["refused"]:
                problems.append(f"{name} rejected {refused} datagrams")
        return problems + self.differences

    def tables(self) -> list[Table]:
        """Return the memory and activity tables."""
        rows: list[tuple[Cell, ...]] = [(name, *_rates(samples)) for name, samples in self.samples.items()]
        head = (
            "process",
            "CPU, ms/s, middle third",
            "last third",
            "datagrams/s",
            "bytes/s",
            "stalls",
            "refused",
        )
        false = f"{self.suspicions} false suspicions, {self.failures} false deaths"
        cache = [sum(kib or 0 for kib in subset) // len(NAMES) for subset in _halves(self.cache)]
        return [
            table(
                "Memory of each process",
                self.verdicts(),
                "The first third of the run is warm-up. It includes filling the register cache, which "
                f"raised RSS from {cache[0]:,} to {cache[1]:,} KiB.",
            ),
            Table("Activity of each process", head, tuple(rows), f"{self.changes} joins and leaves; {false}"),
        ]


def _halves(values: Sequence[int | None]) -> tuple[Sequence[int | None], Sequence[int | None]]:
    return values[: len(values) // 2], values[len(values) // 2 :]


def _rates(samples: Sequence[dict[str, Any]]) -> tuple[float, ...]:
    """Return CPU ms/s for each of the last two thirds, datagrams/s, bytes/s, stalls and rejections."""
    third = len(samples) // 3
    cuts = [samples[third], samples[2 * third], samples[-1]]

    def rate(key: str, old: int, new: int) -> float:
        return float((cuts[new][key] - cuts[old][key]) / (cuts[new]["at"] - cuts[old]["at"]))

    return (
        1000 * rate("cpu", 0, 1),
        1000 * rate("cpu", 1, 2),
        rate("sent", 0, 2),
        rate("sent_bytes", 0, 2),
        cuts[2]["stalls"],
        cuts[2]["refused"],
    )


async def soak(plan: Plan, progress: Progress) -> Result:
    """Run the soak, advancing `progress` on each sample. Raises `WorkerFailed`."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "cluster.keys")
        KeyFile(path).write(KeyRing([Key.generate(os.urandom)]))
        progress.doing("starting five processes")
        async with group_of(plan.preset, plan.limit, keys=dict.fromkeys(NAMES, str(path))) as cluster:
            for group in GROUPS[1:]:
                await cluster.request(NAMES[0], "create", within=WORKER_TIMEOUT, group=group)
            await cluster.observe(NAMES, GROUPS[1:])
            found = Result()
            await _fill_caches(cluster, found)
            await _keep_busy(plan, cluster, found, progress)
            return found


async def _fill_caches(cluster: Cluster, found: Result) -> None:
    """Prefill the caches, which would otherwise grow for an hour and resemble a leak."""
    for after in (False, True):
        if after:
            await cluster.request_all("fill", within=WORKER_TIMEOUT)
        found.cache += [usage["rss"] for usage in await cluster.request_all("memory", within=WORKER_TIMEOUT)]


async def _keep_busy(plan: Plan, cluster: Cluster, found: Result, progress: Progress) -> None:
    members = {group: set(NAMES if group == GROUP else ()) for group in GROUPS}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_churn, plan, cluster, members, found)
        for _ in range(samples_of(plan)):
            progress.doing(f"{found.changes} changes")
            await trio.sleep(plan.every)
            await _sample(cluster, found)
            progress.step()
        nursery.cancel_scope.cancel()
    await trio.sleep(GRACE)
    for group in GROUPS:
        values = [
            (await cluster.request(name, "members", within=WORKER_TIMEOUT, group=group))["members"]
            for name in NAMES
        ]
        if any(view != values[0] for view in values):
            found.differences.append(f"the members of {group} differ between nodes: {values}")
    ledger = cluster.ledger
    found.suspicions, found.failures = (
        ledger.false_accusations(kind) for kind in ("node suspected", "node failed")
    )


def samples_of(plan: Plan) -> int:
    """Return the number of samples per process."""
    return round(plan.seconds / plan.every)


async def _churn(plan: Plan, cluster: Cluster, members: dict[str, set[str]], found: Result) -> None:
    """Make random members join or leave random groups, one at a time."""
    while True:
        await trio.sleep(random.expovariate(plan.rate))
        group, name = random.choice(GROUPS), random.choice(NAMES)
        action = "leave" if name in members[group] else "join"
        await cluster.request(name, action, within=plan.limit, group=group)
        members[group] ^= {name}
        found.changes += 1


async def _sample(cluster: Cluster, found: Result) -> None:
    for name in NAMES:
        identity = cluster.worker_of[name]
        counters, memory = (
            await identity.request("counters", within=WORKER_TIMEOUT),
            await identity.request("memory", within=WORKER_TIMEOUT),
        )
        found.samples[name].append({**counters, **memory})
