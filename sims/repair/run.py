"""Runs a case until its replicas are equal."""

import importlib
import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from math import inf
from types import ModuleType

from gossipgroups.protocol.registers import MembershipRegister, Register
from sims.engine import Clock, Process, Simulation, address_of
from sims.engine.simulation import CLUSTER
from sims.repair.cases import LINES, STEADY, Case
from sims.repair.replicas import Replicas, build_replicas

Importer = Callable[[str], ModuleType]
"""Returns a module of the release that a node runs, given its full name."""

WARM_UP_PERIODS = 6
"""Probe periods in which the nodes find each other, and measure their round trips."""
SETTLING_PERIODS = 3
"""Probe periods in which the nodes acknowledge the groups that they have in common."""
TAIL = 3.0
"""Seconds for which bytes are still counted after the repair, to include duplicates and gossip."""
POLL_INTERVAL = 0.05
STALL_PERIODS, MIN_BYTES_PER_PERIOD = 30, 20_000
"""A repair may take this many probe periods, and one more for this many bytes of difference."""


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a case."""

    seconds: float
    """How long the repair took, or infinity if the replicas still differ."""
    wrong_members: int
    """Missing, outdated and surplus members at the end of a start and of the run, summed over the nodes."""
    difference: int
    """The bytes of the registers that were new to a node, summed over the nodes."""
    sent_bytes: int
    """The bytes that all nodes have sent, including probes, gossip and dropped datagrams."""

    @property
    def is_repaired(self) -> bool:
        """Whether the replicas became equal in time, and every node has the right members."""
        return self.seconds < inf and not self.wrong_members


def run(case: Case, importers: Mapping[int, Importer] | None = None) -> Outcome:
    """Run a case. `importers` has the nodes that run another release, by index."""
    cluster = _Cluster(case, importers or {})
    simulation = cluster.simulation
    replicas = cluster.prepare()
    began, sent_before = simulation.now, simulation.sent_bytes
    difference = replicas.size_of(replicas.first) + (case.nodes - 1) * replicas.size_of(replicas.last)
    stalled_at = began + _time_limit(case, difference)
    wrong_members = 0
    if case.is_start:
        new = cluster.processes[-1]
        simulation.advance_until(lambda: new.node.has_state, stalled_at - simulation.now, POLL_INTERVAL)
        wrong_members += _count_wrong_members(new, replicas)
    is_equal = simulation.advance_until(cluster.is_equal, stalled_at - simulation.now, POLL_INTERVAL)
    seconds = simulation.now - began if is_equal else inf
    simulation.advance(TAIL)
    wrong_members += sum(_count_wrong_members(process, replicas) for process in cluster.processes)
    return Outcome(seconds, wrong_members, difference, simulation.sent_bytes - sent_before)


def _time_limit(case: Case, difference: int) -> float:
    """Return the seconds after which a repair counts as stalled."""
    return case.config.probe_period * (STALL_PERIODS + difference / MIN_BYTES_PER_PERIOD)


class _Cluster:
    def __init__(self, case: Case, importers: Mapping[int, Importer]) -> None:
        self._case = case
        self._importers = [importers.get(index, importlib.import_module) for index in range(case.nodes)]
        self.simulation = Simulation(
            case.seed, case.config, line=STEADY.but(latency=LINES[case.line].latency)
        )
        self.processes: list[Process] = []

    def prepare(self) -> Replicas:
        """Form the cluster, and then make its replicas differ."""
        case, simulation = self._case, self.simulation
        running = case.nodes - 1 if case.is_start else case.nodes
        for _ in range(running):
            self._start_next()
        simulation.advance(WARM_UP_PERIODS * case.config.probe_period)
        first, last = self.processes[0], self.processes[-1]
        replicas = build_replicas(case, first.node.node_id, last.node.node_id)
        for index in range(running):
            self._store(index, replicas.common.values())
        simulation.advance(SETTLING_PERIODS * case.config.probe_period)
        if case.cut:
            simulation.medium.partition([last.host])
            simulation.advance(case.cut * case.config.probe_period)
            simulation.medium.mend()
        for index in range(running):
            changes = replicas.last if index == case.nodes - 1 else replicas.first
            self._store(index, changes.values())
        simulation.medium.line = LINES[case.line]
        if case.is_start:
            self._start_next()
            self._store(running, replicas.common.values())
        return replicas

    def is_equal(self) -> bool:
        """Return whether all nodes are live to each other, and have the same digest."""
        states = [process.node.state for process in self.processes]
        is_whole = all(len(state.live) == self._case.nodes for state in states)
        return is_whole and len({state.replica.digest for state in states}) == 1

    def _start_next(self) -> None:
        """Start a node. The first is the seed, and has no seed itself."""
        simulation, index = self.simulation, len(self.processes)
        load = self._importers[index]
        keys = load("gossipgroups.protocol.keys")
        ring = keys.KeyRing([keys.Key(bytes(range(32)))]) if self._case.has_keys else None
        rng = random.Random(simulation.random.getrandbits(64))
        clock, address = Clock(rng.random() * 100, since=simulation.now), address_of(index)
        node = load("gossipgroups.protocol.node").Node(
            name=f"node-{index}",
            address=address,
            seal=load("gossipgroups.protocol.wire.seal").make_seal(CLUSTER, ring, rng.randbytes),
            config=simulation.config,
            random=rng,
            now=clock.read(simulation.now),
        )
        process = simulation.adopt(node, address, clock)
        simulation.seek(process, [address_of(0)] if index else [])
        if not index:
            node.finish_startup()  # the others wait until they have joined, however long that takes
        self.processes.append(process)

    def _store(self, index: int, registers: Iterable[Register]) -> None:
        process = self.processes[index]
        node, now = process.node, process.clock.read(self.simulation.now)
        decode = self._importers[index]("gossipgroups.protocol.registers").decode_register
        for register in registers:
            stored = decode(register.packed)  # each release has its own classes
            node._merge(stored, now, gossip=False)
            if isinstance(register, MembershipRegister) and register.node_id == node.node_id:
                node.state.memberships.written(stored)


def _count_wrong_members(process: Process, replicas: Replicas) -> int:
    state = process.node.state
    members = {
        (group, member): record.capabilities
        for group in state.replica.groups
        for member, record in state.views[group].items()
    }
    return sum(
        members.get(key) != replicas.members.get(key) for key in members.keys() | replicas.members.keys()
    )
