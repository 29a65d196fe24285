"""A preformed cluster whose nodes are replaced at a steady rate, and the measurement of its callbacks."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

from gossipgroups.config import Config
from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup, NodeFailed
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation, Watcher, address_of
from sims.engine.process import Cost
from sims.engine.simulation import JOIN_TIMEOUT
from sims.measures.preformed import GROUP, join_command, preform, start_worker

COST = Cost(turn=0.0003, received=0.00005, sent=0.00007, merged=0.00007, published=0.0000008)
"""Rounded from one real coordinator among 2,000 synthetic peers: a start takes 0.3 s, a change 1.6 ms."""
STALL, STALL_INTERVAL = 0.1, 3.0
"""The length of a stall, such as a full garbage collection, and the mean time between a node's stalls."""
SEEDS = 3
DNS_LAG = 5.0
"""The longest time until a running node resolves the address of a new seed."""
HEADERS = 28
"""Bytes of IPv4 and UDP per datagram."""


@dataclass(frozen=True, slots=True)
class Case:
    """One run. `rate` is in replacements per second, and `stalling` is a fraction of the nodes."""

    nodes: int
    rate: float
    seconds: float
    loss: float
    stalling: float
    seed: int
    kills: int = 0
    lost_machines: int = 0
    replaced_seeds: int = 0


class Deployment(Watcher):
    """Stops old nodes and starts new ones, each of which joins the group as soon as it has opened.

    A new seed starts at a new address, and its predecessor stops once it has opened. The old nodes that
    neither stop nor crash are the observers.
    """

    def __init__(self, case: Case, config: Config = Config.lan(), cost: Cost = COST) -> None:
        self.case = case
        self.delays: list[float] = []
        """Seconds from each join or stop to its callback at each observer."""
        self.kill_delays: list[float] = []
        self.loss_delays: list[float] = []
        self.opens: list[float] = []
        self.counts: Counter[str] = Counter()
        self.failed: set[str] = set()
        """The nodes that were declared dead, but had not crashed."""
        self._called_at: dict[tuple[type[Event], str], float] = {}
        self._crashed: dict[str, list[float]] = {}
        """The list that collects the delays of each crashed node."""
        self._seed_indices = list(range(SEEDS))
        self._new_seeds: dict[Process, tuple[int, int]] = {}
        """The place among the seeds that each starting seed will take, and its index."""
        self._starting: dict[Process, float] = {}
        self._simulation = simulation = Simulation(
            case.seed, config, cost=cost, keys=KeyRing([Key(bytes(32))])
        )
        processes = preform(simulation, case.nodes)
        simulation.advance(config.probe_period)
        self.seeds = processes[:SEEDS]
        stops = round(case.rate * case.seconds)
        ending = simulation.random.sample(processes[SEEDS:], stops + case.kills + case.lost_machines)
        self._observers = set(processes) - {*ending, *self.seeds[: case.replaced_seeds]}
        self._survivors = {process.node.state.own.name for process in self._observers}
        self._began_at, chance = simulation.now, simulation.random.random
        for index, process in enumerate(ending[:stops]):
            simulation.after(chance() * case.seconds, self._stop, process)
            simulation.after(chance() * case.seconds, self._start, case.nodes + index)
        for index, process in enumerate(ending[stops:]):
            simulation.after(chance() * case.seconds, self._crash, process, index >= case.kills)
        for place in range(case.replaced_seeds):
            simulation.after(place / SEEDS * case.seconds, self._start, case.nodes + stops + place, place)
        for process in simulation.random.sample(processes, round(case.stalling * case.nodes)):
            self._schedule_stall(process)
        simulation.medium.line = Line(loss=case.loss)
        simulation.watch(self)

    def run(self) -> None:
        """Run until every change has been reported, or is long overdue."""
        simulation = self._simulation
        simulation.advance(self.case.seconds)
        limit = JOIN_TIMEOUT + simulation.config.convergence_deadline
        simulation.advance_until(lambda: not (self._starting or self.missing), within=limit)

    @property
    def missing(self) -> int:
        """The number of callbacks that are still due."""
        return len(self._called_at) * len(self._observers) - self.counts["callbacks"]

    def per_node_second(self, count: str) -> float:
        """Return an observer's mean rate of one of the `counts` while nodes were being replaced."""
        return self.counts[count] / len(self._observers) / self.case.seconds

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        for event in events:
            if isinstance(event, NodeFailed) and event.name not in self._crashed:
                self.failed.add(event.name)
            elif process in self._observers and isinstance(event, MemberJoinedGroup | MemberLeftGroup):
                self._count_callback(event)

    def received(self, process: Process, datagram: bytes, source: object) -> None:
        if process in self._observers and self._simulation.now < self._began_at + self.case.seconds:
            self.counts["datagrams"] += 1
            self.counts["bytes"] += len(datagram) + HEADERS

    def turned(self, process: Process) -> None:
        if process.node.joined:
            self._open(process)

    def _count_callback(self, event: MemberJoinedGroup | MemberLeftGroup) -> None:
        called_at = self._called_at.get((type(event), event.member_id))
        if called_at is None:
            self.failed.add(event.member_id)
        else:
            self._crashed.get(event.member_id, self.delays).append(self._simulation.now - called_at)
            self.counts["callbacks"] += 1
            self.counts["unconverged"] += not event.converged

    def _crash(self, process: Process, silent: bool) -> None:
        name = process.node.state.own.name
        self._called_at[MemberLeftGroup, name] = self._simulation.now
        self._crashed[name] = self.loss_delays if silent else self.kill_delays
        self._simulation.crash(process, silent=silent)

    def _stop(self, process: Process) -> None:
        if process.paused:
            self._simulation.after(STALL, self._stop, process)
        else:
            self._called_at[MemberLeftGroup, process.node.state.own.name] = self._simulation.now
            self._simulation.stop(process)

    def _start(self, index: int, seed_place: int | None = None) -> None:
        process = start_worker(self._simulation, index, self._seed_indices)
        self._starting[process] = self._simulation.now
        self._simulation.after(JOIN_TIMEOUT, self._open, process)
        if seed_place is not None:
            self._new_seeds[process] = seed_place, index

    def _replace_seed(self, successor: Process, place: int, index: int) -> None:
        self._stop(self.seeds[place])
        self.seeds[place], self._seed_indices[place] = successor, index
        for process in self._simulation.processes.values():
            self._simulation.after(self._simulation.random.random() * DNS_LAG, self._resolve, process)

    def _resolve(self, process: Process) -> None:
        if process.is_up:
            self._simulation.seek(process, map(address_of, self._seed_indices))

    def _open(self, process: Process) -> None:
        if process in self._starting:
            node, now = process.node, self._simulation.now
            self.opens.append(now - self._starting.pop(process))
            self.counts["failed starts"] += not (
                node.joined and self._survivors <= node.state.views[GROUP].keys()
            )
            self._called_at[MemberJoinedGroup, node.state.own.name] = now
            self._simulation.submit(process, join_command(process))
            if process in self._new_seeds:
                self._replace_seed(process, *self._new_seeds.pop(process))

    def _schedule_stall(self, process: Process) -> None:
        self._simulation.after(self._simulation.random.expovariate(1 / STALL_INTERVAL), self._stall, process)

    def _stall(self, process: Process) -> None:
        if process.running:
            self._simulation.pause(process, busy=True)
            self._simulation.after(STALL, self._simulation.resume, process)
            self._simulation.after(STALL, self._schedule_stall, process)
