"""Pass criteria: resource use must not grow during a long fault, and recovery must not slow down."""

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from math import ceil, inf

from gossipgroups.protocol.groups.tombstones import HEAP_SLACK
from gossipgroups.protocol.snapshot import SHARD_COUNT
from gossipgroups.protocol.swim.detours import DETOUR_TTL
from sims.endurance.cluster import HEARTBEAT_PERIODS
from sims.endurance.memory import BYTES, CAPACITIES
from sims.endurance.run import DAY, HOUR, SAMPLES, Plan, Recording, record
from sims.soak.growth import Tolerance, judge, series_of

COUNTS = Tolerance(0.05, 3, 0.25, 10)
"""The tolerance for the length of a collection, unless `MEMORY` has another."""
MEMORY = {
    BYTES: Tolerance(0.05, 8192, 0.15, 32_768),
    "Tombstones._queue": Tolerance(0.5, HEAP_SLACK, 0.5, HEAP_SLACK),  # compacted only when it is long
    "ShardedViews._shards": Tolerance(0, 0, 0, 0, SHARD_COUNT),  # a shard stays when it becomes empty
    **{name: Tolerance(0, 0, 0, 0, capacity) for name, capacity in CAPACITIES.items()},
}
RATES = {"datagrams": ("traffic", 50), "bytes": ("traffic", 5000), "lines": ("log", 10)}
"""For each counter, the name of its check and the absolute increase allowed on top of `RATE_GROWTH`."""
RATE_GROWTH = 1.25
"""Allowed ratio of the last third to the middle third. A linearly growing rate would give 5/3."""
DAILY_WARNINGS = 2
"""Warnings allowed per node per day: one daily reminder, and one for a counter reaching a power of ten."""
MAX_RETRY_DELAY = 60.0
"""The longest hard-coded retry interval. It is duplicated here so that increasing it fails the simulation."""


@dataclass(frozen=True, slots=True)
class Result:
    """The recordings of one fault condition: a brief run and a long run."""

    plan: Plan
    brief: Recording
    lasting: Recording
    cpu_seconds: float

    def third(self, index: int) -> Counter[str]:
        """Return the activity counters for the first (0), middle (1) or last (2) third of the long run."""
        length = SAMPLES // 3
        return sum(self.lasting.activity[index * length : (index + 1) * length], Counter())

    def failures(self) -> Iterator[tuple[str, str]]:
        """Yield the name of each failed check, with an explanation."""
        if errors := self.brief.errors + self.lasting.errors:
            yield "exception", errors[0]
            return
        if not (self.brief.had_effect and self.lasting.had_effect):
            yield "effect", "the cluster was healthy during the fault, so the run proves nothing"
        tolerances = MEMORY | {"Detours._detours": self._detour_tolerance()}
        for name, sizes in series_of(self.lasting.memory).items():
            verdict = judge(name, sizes, tolerances.get(name.partition(" ")[2], COUNTS))
            if verdict.grew:
                yield "memory", verdict.complaint
        yield from self._rate_failures()
        yield from self._recovery_failures()

    def _detour_tolerance(self) -> Tolerance:
        """The detour to a departed node is kept for a fixed time, which a short run does not outlast."""
        departures = ceil(DETOUR_TTL / (HEARTBEAT_PERIODS * self.plan.config.probe_period))
        return Tolerance(0, 0, 0, 0, self.plan.nodes + departures)

    def _rate_failures(self) -> Iterator[tuple[str, str]]:
        middle, last = self.third(1), self.third(2)
        for name, (verdict, slack) in RATES.items():
            if last[name] > RATE_GROWTH * middle[name] + slack:
                yield verdict, f"{middle[name]:,} {name} in the middle third, {last[name]:,} in the last"
        if last["warnings"] > DAILY_WARNINGS * self.plan.nodes * ceil(self.plan.hours * HOUR / 3 / DAY):
            yield "log", f"{last['warnings']:,} warnings in the last third: {self.lasting.last_warning}"

    def _recovery_failures(self) -> Iterator[tuple[str, str]]:
        for kind, recording in (("brief", self.brief), ("lasting", self.lasting)):
            if recording.recovery == inf:
                yield "recovery", f"no recovery after the {kind} fault: {recording.symptom or 'flapping'}"
        # The brief fault may end just before a retry, and the lasting one just after.
        limit = self.brief.recovery + MAX_RETRY_DELAY + 1.25 * self.plan.config.seed_interval
        if limit < self.lasting.recovery < inf:
            yield "recovery", f"took {self.lasting.recovery:.0f} s, but the limit is {limit:.0f} s"


def endure(plan: Plan) -> Result:
    """Run a fault condition twice: briefly, and for its full duration."""
    began = time.process_time()
    brief, lasting = record(plan, brief=True), record(plan, brief=False)
    return Result(plan, brief, lasting, time.process_time() - began)
