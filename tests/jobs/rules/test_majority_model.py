"""The majority rules alone, without the protocol: views are arbitrarily stale, and clocks drift by 1 %.

GOSSIPGROUPS_JOB_MODELS sets the number of runs.
"""

import os
from dataclasses import dataclass, field
from math import inf
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Claimant, Conditions, NodeConditions
from gossipgroups.jobs.rules.fencing import Tokens
from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.majority import MajorityClaimant
from gossipgroups.jobs.rules.record import Participant, shards_in
from tests.jobs.rules.mutation import mutate

LEASE, CLEANUP, DURATION = 6.0, 4.0, 100.0


@dataclass(eq=False)
class Process:
    node_id: bytes
    distance: float
    rate: float
    claimant: Claimant
    due: float
    clock_offset: float = 0.0
    is_candidate: bool = True
    published: list = field(default_factory=list)
    read: dict = field(default_factory=dict)
    """The index of the last claim that it read from each process."""
    ends: dict = field(default_factory=dict)
    """When each of its jobs ends, in true time."""


class Model:
    def __init__(self, seed):
        self.rng = rng = Random(seed)
        self.job = Job("g", b"", rng.choice([1, 2]), Majority(rng.choice([2, 3, 3, 4, 5]), LEASE, CLEANUP))
        self.now, self.starts = 0.0, 0
        self.processes = [self.start() for _ in range(self.job.majority.of)]
        self.ghosts = []
        """Crashed processes, whose claims may still be visible."""
        self.links = {}
        self.tokens = {}
        """The token of each shard's latest run."""

    def start(self):
        rng = self.rng
        node_id, distance, rate = rng.randbytes(16), rng.random(), rng.choice([1.0, 1.0099])
        claimant = MajorityClaimant(self.job, self.job.majority, node_id, distance, 1, self.now * rate)
        offset = 1000 + rng.choice([0, 0.99]) * (LEASE + CLEANUP)
        return Process(node_id, distance, rate, claimant, self.now, offset, published=[claimant.claim])

    def run(self):
        fault_at = LEASE + CLEANUP
        while self.now < DURATION:
            process = min(self.processes, key=lambda process: process.due)
            if fault_at < process.due:
                self.now, fault_at = (
                    fault_at,
                    fault_at + self.rng.choice([0.3, 2, 14]) * self.rng.uniform(0.5, 1.5),
                )
                self.change_faults()
            else:
                self.now = process.due
                self.step(process)
        return self

    def change_faults(self):
        rng, processes = self.rng, self.processes
        for index, process in enumerate(processes):
            if rng.random() < 0.1:
                self.ghosts, processes[index] = [*self.ghosts[-1:], process], self.start()
            process.is_candidate = rng.random() < 0.85
        everyone = [*processes, *self.ghosts]
        side = {process: rng.random() < 0.5 for process in everyone}
        noise, kinds = rng.choice([0, 0, 0.3]), rng.choice([["missing"], ["missing", "frozen", "any"]])
        self.links = {
            (source, reader): rng.choice(kinds)
            for source in everyone
            for reader in processes
            if (side[source] != side[reader]) != (rng.random() < noise)
            or (source in self.ghosts and rng.random() < 0.8)
        }

    def view(self, reader):
        for source in (*self.processes, *self.ghosts):
            link, last = self.links.get((source, reader)), len(source.published) - 1
            if source is reader or link == "missing":
                continue
            if link != "frozen":
                reader.read[source] = last if link is None else self.rng.randint(0, last)
            yield Participant(source.node_id, source.distance, source.published[reader.read.get(source, 0)])

    def step(self, process):
        now, claimant, ends = self.now, process.claimant, process.ends
        busy = sum(1 << shard for shard, end in ends.items() if end > now)
        local = Conditions(process.is_candidate, busy, node=NodeConditions(now + process.clock_offset))
        claimant.step(list(self.view(process)), local, now * process.rate)
        claim = claimant.claim
        for shard in shards_in(busy & ~claim.running):
            if ends[shard] == inf:
                ends[shard] = now + self.rng.choice([0, 0.999, 0.999]) * CLEANUP / process.rate
        for shard in shards_in(claim.running & ~busy):
            assert all(other.ends.get(shard, 0) <= now for other in self.processes), "runs overlap"
            assert claimant.tokens[shard].value > self.tokens.get(shard, 0), "tokens do not increase"
            self.tokens[shard], ends[shard] = claimant.tokens[shard].value, inf
            self.starts += 1
        if claim != process.published[-1]:
            process.published.append(claim)
        process.due = max(now, min(claimant.deadline / process.rate, now + self.rng.uniform(0, 2))) + 1e-6


@pytest.mark.long
@settings(max_examples=int(os.environ.get("GOSSIPGROUPS_JOB_MODELS", "20")))
@given(st.integers(0, 2**32))
def test_runs_never_overlap_and_tokens_increase(seed):
    Model(seed).run()


@pytest.mark.long
def test_model_starts_jobs():
    assert sum(Model(seed).run().starts for seed in range(4)) >= 8


PERMISSION, PROMISE = MajorityClaimant._permission, MajorityClaimant._promise
VOTED_UNTIL = MajorityClaimant._voted_until
MUTATIONS = {
    "quorum": (
        VOTED_UNTIL,
        "ends[self._quorum - 1] if len(ends) >= self._quorum",
        "ends[self._quorum - 2] if len(ends) >= self._quorum - 1",
    ),
    "lease ends": (PERMISSION, "must_stop |= bit", "pass"),
    "refusals count": (VOTED_UNTIL, " and not voter.refused & bit", ""),
    "new voter waits": (PROMISE, "now < self._votes_from", "False"),
    "promise covers the cleanup": (PROMISE, "+ self._promise_time", "+ self._majority.lease"),
    "missing claim releases nothing": (PROMISE, "holder is not None and", "holder is None or"),
    "tokens follow the wall clock": (Tokens.draw, "int(wall_time * TOKENS_PER_SECOND)", "0"),
    "tokens are merged": (Tokens.observe, "other.claim.fence", "0"),
}


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("rule", MUTATIONS)
@pytest.mark.harness
@pytest.mark.timeout(1800)
def test_model_finds_an_overlap_without_a_rule(rule, monkeypatch):
    """Only about one run in 500 exposes "refusals count", so a short search would depend on its seeds."""
    mutate(monkeypatch, *MUTATIONS[rule])
    with pytest.raises(AssertionError, match=r"runs overlap|tokens do not increase"):
        sum(Model(seed).run().starts for seed in range(3000))
