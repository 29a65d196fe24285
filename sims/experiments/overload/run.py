"""Runs one overload: a period of CPU starvation followed by recovery.

CPU supply is a fraction of the nodes' idle demand, so at 0.1 they cannot even keep up with probes.
Machines run at full speed before and after the overload.
"""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from math import log

from gossipgroups.config import Config
from gossipgroups.protocol.convergence.polls import MAX_RETRY_FACTOR
from sims.engine import Cost, Process, address_of
from sims.experiments.experiment import Row
from sims.experiments.overload.machines import CrowdedSimulation, Machine
from sims.experiments.overload.quiet import DATAGRAMS_EACH, Sampler, Second, first_quiet, quiet_since

COST = Cost(turn=0.0002, received=0.00002, sent=0.00002)
"""CPU cost measured on a real coordinator and socket, with two cores and Python 3.11.

A turn with one ping and its ack takes 160 to 230 µs, plus 15 to 20 µs per additional ping or ack. An idle
node runs 3.2 turns per second, with 2 datagrams in and 2 out: 0.72 ms in this model, versus 0.80 ms measured.
"""
IDLE_NEED = 3.2 * COST.turn + 2 * COST.received + 2 * COST.sent
"""CPU seconds that an idle node needs per probe period."""
PROCESSORS = 2
BIN = 5
"""Seconds covered by each row."""
WARM_UP = 20.0
BOOT_LIMIT = 120.0


@dataclass(frozen=True, slots=True)
class Case:
    """One run."""

    scenario: str
    """`start` to starve nodes while they start simultaneously, or `run` to starve a running cluster."""
    nodes: int
    machines: str
    """`own` to throttle each process independently, or `shared` to run all on `PROCESSORS` cores."""
    supply: float
    """CPU available during starvation, as a fraction of the starved nodes' idle demand."""
    starved: str
    """Which nodes are starved: `all` or a `quarter`."""
    lasting: float
    """Seconds of starvation."""
    limit: float
    """Seconds to wait for recovery before abandoning the run."""
    seed: int


def quiet_bound(config: Config, nodes: int) -> float:
    """Return the seconds allowed for a cluster to become quiet after the overload.

    First, the longest possible probe in flight fails and its accusation is refuted. Meanwhile, each node
    declared dead is contacted once per `reach_interval` on average. Targets are random, so all are reached
    within ln n + 3 intervals with probability 1 - e^-3, or 95%. Finally, the last view converges.
    """
    probe = (1 + config.awareness_limit) * config.probe_period
    return probe + config.reach_interval * (log(nodes) + 3) + MAX_RETRY_FACTOR * config.settle_retry


def trust_bound(config: Config, nodes: int) -> float:
    """Return the seconds allowed for all health scores to return to 0 after the overload.

    Once the cluster is quiet, a node with the worst score waits for its postponed probe. Each ack lowers the
    score by one, at one probe per period. An extra period allows for the probe's phase.
    """
    worst = config.awareness_limit
    periods = (1 + worst) + worst + 1
    return quiet_bound(config, nodes) + periods * config.probe_period


class Cluster:
    """The nodes of a case, on their machines."""

    def __init__(self, case: Case) -> None:
        self.sampler = Sampler()
        self.simulation = CrowdedSimulation(case.seed, Config.lan(), cost=COST, watchers=[self.sampler])
        self.idle = case.nodes * DATAGRAMS_EACH / self.simulation.config.probe_period
        self._case = case
        self._count = case.nodes if case.starved == "all" else case.nodes // 4
        shared = case.machines == "shared"
        self._starving = [
            Machine(PROCESSORS) if shared else Machine(1) for _ in range(1 if shared else self._count)
        ]
        self._others = Machine(PROCESSORS)

    def start(self) -> None:
        """Start all nodes simultaneously, with the first as the seed."""
        for index in range(self._case.nodes):
            process = self.simulation.start(address_of(index), seeds=[address_of(0)] if index else [])
            self._place(process, index)

    def starve(self) -> None:
        """Throttle the machines selected for starvation."""
        need = IDLE_NEED / self.simulation.config.probe_period * self._count
        have = sum(machine.processors for machine in self._starving)
        for machine in self._starving:
            self.simulation.set_speed(machine, min(1.0, self._case.supply * need / have))

    def release(self) -> None:
        """Restore the throttled machines to full speed."""
        for machine in self._starving:
            self.simulation.set_speed(machine, 1.0)

    def _place(self, process: Process, index: int) -> None:
        # The seed, at index 0, is never in the starved quarter.
        number = index - (self._case.nodes - self._count)
        if number >= 0:
            self.simulation.place(process, self._starving[number % len(self._starving)])
        elif self._case.machines == "shared":
            self.simulation.place(process, self._others)


def run(case: Case) -> Sequence[Row]:
    """Run one overload until recovery or timeout, and return a row for every `BIN` seconds."""
    cluster = Cluster(case)
    simulation, seconds = cluster.simulation, cluster.sampler.seconds
    if case.scenario == "start":
        cluster.starve()
        cluster.start()
    else:
        cluster.start()
        within = simulation.advance_until(
            lambda: simulation.now > WARM_UP and _over(seconds, cluster.idle), BOOT_LIMIT, every=1.0
        )
        if not within:
            raise AssertionError(f"cluster did not start within {BOOT_LIMIT} s: {case}")
        seconds.clear()
        cluster.starve()
    simulation.advance(case.lasting)
    cluster.release()
    released = simulation.now
    simulation.advance_until(
        lambda: _over(seconds[int(case.lasting) :], cluster.idle), within=case.limit, every=1.0
    )
    return _rows(case, seconds, released, cluster.idle)


def _over(seconds: Sequence[Second], idle: float) -> bool:
    """Return whether the cluster is quiet and all health scores are 0."""
    return quiet_since(seconds, idle) is not None and not seconds[-1].worst


def _rows(case: Case, seconds: Sequence[Second], released: float, idle: float) -> list[Row]:
    after = [sample for sample in seconds if sample.until > released]
    quiet, trusted = first_quiet(after, idle), None
    if after and not after[-1].worst:
        trusted = next(index for index in range(len(after), 0, -1) if index == 1 or after[index - 2].worst)
    outcome = {
        "quiet_s": quiet,
        "trusted_s": trusted,
        "relapses": None if quiet is None else sum(not sample.is_quiet(idle) for sample in after[quiet:]),
        "idle": idle,
    }
    rows: list[Row] = []
    for first in range(0, len(seconds), BIN):
        subset = seconds[first : first + BIN]
        rows.append(
            {
                **asdict(case),
                **outcome,
                "at_s": round(subset[-1].until - released),
                "lasted_s": len(subset),
                "datagrams": sum(sample.sent for sample in subset) / len(subset),
                "suspicions": sum(sample.suspicions for sample in subset) / len(subset),
                "deaths": sum(sample.deaths for sample in subset) / len(subset),
                "refutations": sum(sample.refutations for sample in subset) / len(subset),
                "awareness": subset[-1].awareness,
                "worst": subset[-1].worst,
                "blind": subset[-1].blind,
            }
        )
    return rows
