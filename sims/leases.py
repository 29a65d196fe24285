"""Measures whether majority leases hold in a cluster without faults: `python -m sims.leases`.

It runs the real protocol and the real rules for jobs, but no coordinators, which take several times the CPU.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from typing import Any

import click

from gossipgroups.config import PRESETS
from gossipgroups.events import Event
from gossipgroups.jobs.rules.claimant import Conditions, NodeConditions
from gossipgroups.jobs.rules.job import MAX_VOTERS, MIN_LEASE, Job, Majority
from gossipgroups.jobs.rules.majority import MajorityClaimant, max_deferral
from gossipgroups.jobs.rules.record import Participant, decode_claim
from gossipgroups.jobs.runtime.job_log import WARN_AFTER
from gossipgroups.protocol.convergence.operations import Done, Outcome
from gossipgroups.protocol.groups.rules import Join, Update
from gossipgroups.protocol.ids import NodeId
from gossipgroups.testing import Line, Uniform
from sims.engine import Process, Simulation, Watcher
from sims.measures.cluster import NOTHING, make_whole, start_nodes
from sims.processes.progress import Progress, open_progress

JITTER = 0.1
"""The latency varies by up to this fraction."""
START_TIMEOUT = 60.0
_decode = lru_cache(maxsize=4096)(decode_claim)


@dataclass(frozen=True)
class Scenario:
    """A cluster in which up to `voters` nodes call for every majority job."""

    nodes: int = 5
    voters: int = MAX_VOTERS
    jobs: int = 3
    lease: float = Majority(1).lease
    preset: str = "wan"
    round_trip: float = 0.3
    loss: float = 0.0
    seconds: float = 600.0
    seed: int = 0


@dataclass
class Result:
    """The measurements of one scenario. Times are in virtual seconds."""

    running: int = 0
    lapses: int = 0
    has_warned: bool = False
    """Whether a coordinator would have logged that the lease is too short."""
    margin: float = inf
    """The least time that was left of a running job's lease."""
    traffic: float = 0.0
    """Bytes sent per node and second."""
    convergence: float = inf
    """The time for a final write to a job's claim group to converge. A plain job must wait for that."""


class _Caller:
    """Connects one node to the rules for one job."""

    def __init__(self, trial: Trial, process: Process, job: Job, distances: dict[NodeId, float]) -> None:
        assert job.majority is not None
        self._trial, self._process, self._group = trial, process, job.claim_group
        me = process.node.node_id
        self._name = job.record_name(me)
        self._peers = {job.record_name(peer): distance for peer, distance in distances.items() if peer != me}
        self._digest: int | None = None
        self._wake_at = self._warn_at = inf
        self.claimant = MajorityClaimant(job, job.majority, me, distances[me], 1, trial.simulation.now)
        join = Join(self._group, self._name, self.claimant.claim.encode(), create=True)
        trial.simulation.submit(process, join)

    def poll(self) -> None:
        """Step the rules if that can have an effect. While all jobs run, a voter acts only on its timer."""
        simulation, claimant = self._trial.simulation, self.claimant
        digest = self._process.node.state.views.digests.get(self._group)
        is_watching = claimant.claim.claimed or not self._trial.all_run()
        if simulation.now >= claimant.deadline or (is_watching and digest != self._digest):
            self._digest = digest
            self._step(simulation.now)
            if not simulation.now < self._wake_at <= claimant.deadline:
                self._wake_at = claimant.deadline
                simulation.at(self._wake_at, self.poll)

    def _step(self, now: float) -> None:
        claimant, old, result = self.claimant, self.claimant.claim, self._trial.result
        if old.running:
            left = max(0.0, claimant.lease_end(0) - now)
            result.margin = min(result.margin, left)
            result.lapses += not left
        state = self._process.node.state
        others = [
            Participant(record.node_id, self._peers[name], claim, record.node_id in state.live.suspects)
            for name, record in state.views[self._group].items()
            if name in self._peers and (claim := _decode(record.capabilities))
        ]
        node = NodeConditions(wall_time=now + self._trial.wall_offset)
        claimant.step(others, Conditions(is_candidate=True, node=node), now)
        is_short = "too short" in (claimant.obstacle or "")
        self._warn_at = min(self._warn_at, now + WARN_AFTER) if is_short else inf
        result.has_warned |= now >= self._warn_at
        if (new := claimant.claim) != old:
            result.running += new.running - old.running
            update = Update(self._group, self._name, new.encode(), max_deferral(new))
            self._trial.simulation.submit(self._process, update)


class Trial(Watcher):
    """Plays one scenario."""

    def __init__(self, scenario: Scenario) -> None:
        self.result = Result()
        self.callers: dict[Process, list[_Caller]] = {}
        self._scenario = scenario
        self._awaited: tuple[Process, Done] | None = None
        one_way = scenario.round_trip / 2
        line = Line(latency=Uniform(one_way * (1 - JITTER), one_way * (1 + JITTER)), loss=scenario.loss)
        self.simulation = Simulation(scenario.seed, PRESETS[scenario.preset](), line=line, watchers=[self])
        # Renewals follow the wall clock and batches the probe clock, so their relative phase matters.
        self.wall_offset = self.simulation.random.uniform(1e9, 2e9)
        self.processes = start_nodes(self.simulation, scenario.nodes)
        make_whole(self.simulation)
        voters = self.processes[: scenario.voters]
        majority = Majority(len(voters), scenario.lease)
        self._jobs = [Job("workers", b"%d" % number, majority=majority) for number in range(scenario.jobs)]
        for job in self._jobs:
            distances = {voter.node.node_id: self.simulation.random.random() for voter in voters}
            for voter in voters:
                self.callers.setdefault(voter, []).append(_Caller(self, voter, job, distances))

    def turned(self, process: Process) -> None:
        for caller in self.callers.get(process, ()):
            caller.poll()

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        if any((process, outcome) == self._awaited for outcome in outcomes):
            self._awaited = None

    def all_run(self) -> bool:
        """Return whether every job is running."""
        return self.result.running == len(self._jobs)

    def _tick(self, progress: Progress, seconds: int) -> None:
        progress.step()
        if seconds > 1:
            self.simulation.after(1.0, self._tick, progress, seconds - 1)

    def play(self, progress: Progress | None = None) -> Result:
        """Wait until the jobs have started, and measure. `progress` gets a step per virtual second."""
        simulation, scenario, last = self.simulation, self._scenario, self.processes[-1]
        simulation.advance_until(self.all_run, within=START_TIMEOUT + scenario.lease)
        before = simulation.sent_bytes
        if progress is not None:
            self._tick(progress, int(scenario.seconds))
        simulation.advance(scenario.seconds)
        self.result.traffic = (simulation.sent_bytes - before) / scenario.seconds / scenario.nodes
        began = simulation.now
        number = simulation.submit(last, Join(self._jobs[0].claim_group, "plain", NOTHING))
        self._awaited = last, Done(number, converged=True)
        if simulation.advance_until(lambda: not self._awaited, within=last.node.config.convergence_deadline):
            self.result.convergence = simulation.now - began
        return self.result


@click.command(context_settings={"show_default": True})
@click.option("--nodes", type=click.IntRange(1), default=Scenario.nodes, help="Size of the cluster.")
@click.option("--voters", type=click.IntRange(1, MAX_VOTERS), default=MAX_VOTERS, help="The most callers.")
@click.option("--jobs", type=click.IntRange(1), default=Scenario.jobs, help="Number of majority jobs.")
@click.option("--lease", type=click.FloatRange(MIN_LEASE, 1e6), default=Scenario.lease, help="In seconds.")
@click.option("--preset", type=click.Choice(list(PRESETS)), default=Scenario.preset, help="The config.")
@click.option("--round-trip", type=click.FloatRange(0), default=Scenario.round_trip, help="In seconds.")
@click.option("--loss", type=click.FloatRange(0, 1), default=Scenario.loss, help="Fraction of datagrams.")
@click.option("--seconds", type=click.FloatRange(1), default=Scenario.seconds, help="Virtual duration.")
@click.option("--seed", default=Scenario.seed, help="Selects the latencies and the phase of the clocks.")
def main(**options: Any) -> None:
    """Run majority jobs without faults, and then time the convergence of a further claim."""
    scenario = Scenario(**options)
    with open_progress(int(scenario.seconds), "virtual seconds") as progress:
        result = Trial(scenario).play(progress)
    click.echo(f"majority jobs: {result.running} of {scenario.jobs} run, {result.lapses} leases lapsed")
    if result.margin < inf:
        click.echo(f"least time left of a lease: {result.margin:.2f} s")
    click.echo(f"warned that the lease is too short: {'yes' if result.has_warned else 'no'}")
    click.echo(f"sent per node: {result.traffic / 1000:.1f} kB/s")
    if result.convergence < inf:
        click.echo(f"a further claim converged after {result.convergence:.1f} s")
    else:
        click.echo("a further claim missed its convergence deadline")


if __name__ == "__main__":
    main()
