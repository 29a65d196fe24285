"""Run a scenario in the simulator, then with real processes in network namespaces, and print both summaries.

Takes the scenario of `python -m sims run`. The real run takes the scenario's duration, and needs Linux, root,
iproute2 and nftables. It adds no latency, takes no Config overrides, and can cut only one set of nodes.

    \b
    python -m sims.run.real sims/scenarios/mixed-faults.toml
    python -m sims.run.real --nodes 6 --shards 24 --kill 1:10s --power-off 1:10s --cut 2:30s
"""

import shutil
import signal
import time
from dataclasses import asdict
from math import ceil

import click
import trio

from gossipgroups.cli.simulate import output
from gossipgroups.cli.simulate.jobs import summarise_jobs
from gossipgroups.cli.simulate.options import ScenarioCommand
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.scenario import DOWN, GROUP, SUSPENDED, Change, Scenario, node_name
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.config import PRESETS
from gossipgroups.errors import first_exception
from gossipgroups.testing.history import JobChange, JobName, ProcessChange
from gossipgroups.testing.medium import HEADER_BYTES
from gossipgroups.testing.page.lanes import Lanes
from sims.processes.cluster import WORKER_TIMEOUT, Cluster, WorkerFailed, WorkerProcess, open_cluster
from sims.processes.ledger import GROUP_KINDS, Record
from sims.processes.namespaces import Network, open_network, unavailable_reason
from sims.processes.progress import Progress, open_progress
from sims.run.simulate import simulate

MAX_PROCESSES = 64
"""Limit on process starts, because all interpreters are started in advance."""
MAX_LATENCY = 0.002
"""Scenarios with more latency, in seconds, are too unlike a veth link to compare."""
POLL_LEAD = 0.3
"""Counters are read this long before each whole second, so that the reads do not compete with faults."""
GRACE = 0.5
"""Seconds allowed for the last callbacks to be reported."""


def _cuts(scenario: Scenario) -> list[Change]:
    return [change for change in scenario.changes() if change.outage.kind == "cut"]


def _starts(scenario: Scenario) -> list[int]:
    """Return the slot of every process start."""
    ends = [change.outage for change in scenario.changes() if not change.is_start]
    return [slot for outage in ends if outage.kind in DOWN for slot in outage.slots]


def unsupported(scenario: Scenario) -> str | None:
    """Return the reason why real processes cannot run this scenario, if any."""
    cuts = _cuts(scenario)
    if len({change.outage.slots for change in cuts}) > 1 or any(change.is_start for change in cuts[1::2]):
        return "all cuts must have the same target, and must not overlap"
    if any(phase.is_lossy for phase in scenario.phases):
        return "lossy targets are not emulated; use --loss"
    if scenario.config != PRESETS[scenario.preset]():
        return "Config overrides are not supported; use a preset"
    if max(scenario.latency.longest, scenario.zone_latency.longest) > MAX_LATENCY:
        return f"latency is not emulated; use at most {1000 * MAX_LATENCY:g}ms"
    if len(_starts(scenario)) > MAX_PROCESSES:
        return f"the limit is {MAX_PROCESSES} process starts, got {len(_starts(scenario))}"
    return None


class _Run:
    """Applies a scenario's changes to real processes at their times."""

    def __init__(self, scenario: Scenario, network: Network, cluster: Cluster, hosts: list[int]) -> None:
        self._scenario = scenario
        self._network = network
        self._cluster = cluster
        self._host_of = {slot: host for host, slot in enumerate(hosts)}
        self._spares: dict[int, list[WorkerProcess]] = {slot: [] for slot in hosts}
        self._workers: dict[int, WorkerProcess] = {}
        self._tasks: dict[int, trio.CancelScope] = {}
        self._traffic = Traffic(scenario)
        self._origin = 0.0
        """The monotonic clock's reading at the scenario's time 0."""

    async def play(self, progress: Progress) -> Result:
        scenario = self._scenario
        starts = _starts(scenario)
        prefixes = [self._network.prefixes[self._host_of[slot]] for slot in starts]
        for slot, worker in zip(starts, await self._cluster.spawn(len(starts), prefixes), strict=True):
            self._spares[slot].append(worker)
        self._origin = time.monotonic() + scenario.warm_up

        async def count_seconds() -> None:
            for second in range(-scenario.warm_up, int(scenario.duration)):
                await self._sleep_until(second + 0.5)  # faults usually begin at whole seconds
                progress.step()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(count_seconds)
            for change in scenario.changes():
                await self._sleep_until(change.time)
                if change.outage.kind == "cut":
                    await (self._network.cut if change.is_start else self._network.heal)()
                else:
                    for slot in change.outage.slots:
                        nursery.start_soon(self._apply, change, slot)
            await self._sleep_until(scenario.duration + GRACE)
            nursery.cancel_scope.cancel()
        summary = summarise(scenario, self._views(), self._traffic)
        return Result(0, "", {GROUP: summary}, jobs=summarise_jobs(scenario, self._lanes()))

    async def _sleep_until(self, when: float) -> None:
        await trio.sleep(max(0.0, self._origin + when - time.monotonic()))

    async def _apply(self, change: Change, slot: int) -> None:
        kind, host = change.outage.kind, self._host_of[slot]
        if kind == "pause":
            await self._network.set_tcp(host, up=not change.is_start)
        if kind in SUSPENDED:
            self._workers[slot].signal(signal.SIGSTOP if change.is_start else signal.SIGCONT)
        elif change.is_start:
            self._tasks[slot].cancel()
            worker = self._workers[slot]
            if kind == "power_off":
                await self._network.set_link(host, up=False)
            elif kind == "stop":
                await worker.request("close", within=WORKER_TIMEOUT, name=node_name(slot))
            await worker.end()
        else:
            if kind == "power_off":
                await self._network.set_link(host, up=True)
            with trio.CancelScope() as self._tasks[slot]:
                await self._launch(slot)

    async def _launch(self, slot: int) -> None:
        cluster, name, endpoints = self._cluster, node_name(slot), self._network.endpoints
        if slot in self._workers:
            await self._workers[slot].exited()
        worker = self._workers[slot] = self._spares[slot].pop()
        seeds = [endpoints[self._host_of[seed]] for seed in range(self._scenario.seed_nodes)]
        await cluster.open(worker, [name], seeds, WORKER_TIMEOUT, bind=endpoints[self._host_of[slot]])
        reply = await worker.request("enter", within=WORKER_TIMEOUT, name=name, group=GROUP)
        # Members that were reported before the application watched the group cause no callback.
        for member in reply["members"]:
            cluster.ledger.take(Record(name, "joined", member, reply["at"], converged=True))
        if (job := self._scenario.job) is not None:
            options = {"majority": job.majority and asdict(job.majority), "min_members": job.min_members}
            await worker.request(
                "shards", within=WORKER_TIMEOUT, name=name, group=GROUP, count=job.shards, **options
            )
        await self._count_traffic(slot, worker)

    async def _count_traffic(self, slot: int, worker: WorkerProcess) -> None:
        """Read a worker's counters once a second. A paused worker replies when it resumes."""
        sent = sent_bytes = 0
        while True:
            await self._sleep_until(ceil(time.monotonic() - self._origin + POLL_LEAD) - POLL_LEAD)
            reply = await worker.request("counters", within=self._scenario.duration + WORKER_TIMEOUT)
            datagrams = reply["sent"] - sent
            size = reply["sent_bytes"] - sent_bytes + HEADER_BYTES * datagrams
            self._traffic.add(reply["at"] - self._origin - 0.5, slot, datagrams, size)
            sent, sent_bytes = reply["sent"], reply["sent_bytes"]

    def _views(self) -> Views:
        views = Views(self._scenario)
        slots = {node_name(slot): slot for slot in self._host_of}
        for record in sorted(self._cluster.ledger.records, key=lambda record: record.at):
            now = record.at - self._origin
            if record.kind in GROUP_KINDS and now <= self._scenario.duration:
                observer, subject = slots[record.observer], slots[record.subject]
                views.callback(
                    now, observer, subject, joined=record.kind == "joined", converged=record.converged
                )
        return views

    def _lanes(self) -> Lanes:
        """Merge the workers' records with the faults, because a killed or paused process reports neither."""
        scenario, lanes = self._scenario, Lanes()
        if scenario.job is None or scenario.job.shards is None:
            return lanes
        job, shards = JobName(GROUP, "", scenario.job.shards), range(scenario.job.shards)
        entries: list[JobChange | ProcessChange] = []
        for change in scenario.changes():
            for slot in change.outage.slots:
                # A process that is down counts as paused, because it can start a shard before the signal.
                at, host = change.time + scenario.warm_up, node_name(slot)
                if change.outage.kind != "cut":
                    entries.append(ProcessChange(at, host, "paused" if change.is_start else "resumed"))
                if change.outage.kind in DOWN and not change.is_start:
                    entries[-1:-1] = [JobChange(at, host, job, shard, "ended") for shard in shards]
        for record in self._cluster.ledger.records:
            at = record.at - self._origin + scenario.warm_up
            if record.kind in ("started", "ended") and at <= scenario.warm_up + scenario.duration:
                has_started = record.kind == "started"
                entries.append(
                    JobChange(
                        at, record.observer, job, int(record.subject), "started" if has_started else "ended"
                    )
                )
        lanes.open(0.0, job)
        for entry in sorted(entries, key=lambda entry: entry.time):
            lanes.add(entry)
        return lanes


async def run_real(scenario: Scenario) -> Result:
    """Run a scenario with one process and network namespace per node. Raises `WorkerFailed`."""
    behind_cut = next((change.outage.slots for change in _cuts(scenario)), frozenset())
    hosts = sorted(range(scenario.slots), key=behind_cut.__contains__)
    async with open_network((scenario.slots - len(behind_cut), len(behind_cut))) as network:
        if scenario.loss:
            await network.lose(scenario.loss)
        async with open_cluster(scenario.preset, "scenario") as cluster:
            with open_progress(scenario.warm_up + int(scenario.duration), "seconds") as progress:
                return await _Run(scenario, network, cluster, hosts).play(progress)


@click.command(cls=ScenarioCommand, help=__doc__)
def main(scenario: Scenario, seed: int) -> None:
    """Print the simulated and the real summary."""
    reason = unsupported(scenario) or unavailable_reason()
    if reason is None and scenario.loss and shutil.which("nft") is None:
        reason = "packet loss requires the nft command (nftables)"
    if reason is not None:
        raise click.ClickException(f"cannot run this scenario with real processes: {reason}")
    simulated = simulate(scenario, seed)
    click.echo(output.report(scenario, simulated, f"Simulated, seed {seed}. Engine: {simulated.engine}."))
    click.echo(f"\nRunning real processes for {scenario.warm_up + scenario.duration:.0f} s\n", err=True)
    try:
        result = trio.run(run_real, scenario)
    except* WorkerFailed as failures:
        raise click.ClickException(f"the real run failed: {first_exception(failures)}") from None
    click.echo(output.report(scenario, result, "Real processes."))


if __name__ == "__main__":
    main(prog_name="python -m sims.run.real")
