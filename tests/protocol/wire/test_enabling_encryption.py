"""Enabling and disabling encryption in a running cluster, one node at a time."""

import random
from collections.abc import Callable, Collection, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import PLAIN, Key, KeyRing
from gossipgroups.events import DeclaredDead, Event, NodeFailed
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import WILDCARD_ID, NodeId
from gossipgroups.protocol.keys import unpack_key_ids
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.remote_reader import Observer
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Ping, Proof
from gossipgroups.protocol.wire.seal import TaggedSeal, make_seal
from gossipgroups.testing import Line
from sims.engine import Watcher
from sims.engine.process import Process
from sims.engine.simulation import CLUSTER, Simulation, address_of

pytestmark = pytest.mark.usefixtures("untraced")
KEY = Key(bytes(range(32)))
START = KeyRing([PLAIN, KEY])
SIZE = 5
ENABLE_STEPS: tuple[Callable[[KeyRing], KeyRing], ...] = (
    lambda ring: ring.use(KEY.id),
    lambda ring: ring.remove(PLAIN.id),
)
DISABLE_STEPS: tuple[Callable[[KeyRing], KeyRing], ...] = (
    lambda ring: ring.add(PLAIN),
    lambda ring: ring.use(PLAIN.id),
    lambda ring: ring.remove(KEY.id),
)


class Deaths(Watcher):
    """Records the nodes reported dead."""

    def __init__(self) -> None:
        self.failed: set[NodeId] = set()
        self.declared_dead = 0

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.failed |= {event.node_id for event in events if isinstance(event, NodeFailed)}
        self.declared_dead += sum(isinstance(event, DeclaredDead) for event in events)


class Cluster:
    """Simulated processes, each with one member and its own key ring."""

    def __init__(self, seed: int, loss: float) -> None:
        self.deaths = Deaths()
        self.simulation = Simulation(seed, line=Line(loss=loss), watchers=[self.deaths])
        self.rings: list[KeyRing | None] = [None] * SIZE
        self.crashed: set[NodeId] = set()
        for slot in range(SIZE):
            self.start(slot)
        self.wait()

    def at(self, slot: int) -> Process:
        return self.simulation.processes[address_of(slot)]

    def start(self, slot: int) -> None:
        self.simulation.keys = self.rings[slot]
        seeds = [address_of(other) for other in range(SIZE) if other != slot]
        process = self.simulation.start(address_of(slot), seeds=seeds)
        self.simulation.submit(process, Join("g", f"m{slot}", encode_capabilities(None), create=True))

    def restart(self, slot: int, *, crash: bool) -> None:
        """Restart a process with its current key ring."""
        process = self.at(slot)
        if crash:
            self.crashed.add(process.node.node_id)
            self.simulation.crash(process)
        else:
            self.simulation.stop(process)
            while process.running:
                self.simulation.advance(0.1)
        self.start(slot)

    def change(self, slot: int, ring: KeyRing) -> None:
        self.rings[slot] = ring
        process = self.at(slot)
        process.node.use_keys(ring, process.clock.read(self.simulation.now))
        self.simulation.seek(process, process.node.seeds)

    def wait(self) -> None:
        """Wait until every node sees all nodes, members and key ids."""
        for _ in range(600):
            if self.has_converged():
                return
            self.simulation.advance(0.1)
        raise AssertionError([len(process.node.state.live) for process in self.simulation.processes.values()])

    def has_converged(self) -> bool:
        nodes = [process.node for process in self.simulation.processes.values()]
        ids = {node.node_id for node in nodes}
        keys = {index: () if ring is None else ring.ids for index, ring in enumerate(self.rings)}
        return all(
            set(node.state.live.ids) == ids
            and len(node.state.views["g"]) == SIZE
            and all(
                unpack_key_ids(node.state.replica.nodes[self.at(slot).node.node_id].key_ids) == key_ids
                for slot, key_ids in keys.items()
            )
            for node in nodes
        )

    def refused(self) -> set[str]:
        """Return the drop reasons recorded by any node."""
        return {
            reason for process in self.simulation.processes.values() for reason in process.node.stats.refused
        }


def take_step(
    cluster: Cluster, order: Collection[int], change: Callable[[KeyRing], KeyRing], restarts: dict[int, bool]
) -> None:
    """Apply a key ring change to each node in turn, interleaved with restarts."""
    for slot in order:
        ring = cluster.rings[slot]
        assert ring is not None
        cluster.change(slot, change(ring))
        cluster.simulation.advance(0.3)
        if slot in restarts:
            cluster.restart((slot + 1) % SIZE, crash=restarts[slot])
    cluster.wait()


orders = st.permutations(range(SIZE))


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@settings(max_examples=6)
@given(
    st.integers(0, 2**32),
    st.sampled_from([0.0, 0.05]),
    st.lists(orders, min_size=6, max_size=6),
    st.dictionaries(st.integers(0, SIZE - 1), st.booleans(), max_size=2),
)
def test_rolling_encryption_change_causes_no_false_failures(
    seed: int, loss: float, orders: list[list[int]], restarts: dict[int, bool]
) -> None:
    cluster = Cluster(seed, loss)
    for slot in orders[0]:
        cluster.rings[slot] = START
        cluster.restart(slot, crash=False)
        cluster.simulation.advance(0.3)
    cluster.wait()
    for order, change in zip(orders[1:], (*ENABLE_STEPS, *DISABLE_STEPS), strict=True):
        take_step(cluster, order, change, restarts)
    assert cluster.deaths.failed <= cluster.crashed
    assert cluster.deaths.declared_dead == 0
    assert not cluster.refused() & {"sealed", "not sealed", "unknown key", "forged"}


@pytest.mark.parametrize("ring", [START, START.use(KEY.id)], ids=["plain", "encrypted"])
@pytest.mark.parametrize("seed_ring", [START, START.use(KEY.id)], ids=["to plain", "to encrypted"])
def test_join_works_across_adjacent_migration_steps(ring: KeyRing, seed_ring: KeyRing) -> None:
    simulation = Simulation(1, keys=seed_ring)
    simulation.start(address_of(0))
    simulation.keys = ring
    process = simulation.start(address_of(1), seeds=[address_of(0)])
    simulation.advance(1.0)
    assert process.node.joined
    assert len(process.node.state.live) == 2


def test_plaintext_observer_works_during_migration() -> None:
    simulation = Simulation(1, keys=START.use(KEY.id))
    node = simulation.start(address_of(0)).node
    observer = Observer(make_seal(CLUSTER, START, random.Random(1).randbytes), random.Random(2))
    observer.ask((address_of(0),))
    for _ in range(4):
        for datagram, _to in observer.datagrams():
            assert node.receive(datagram, address_of(1), simulation.now) is None
        for datagram, _to in node.datagrams(simulation.now):
            observer.receive(datagram, simulation.now)
    assert observer.is_complete
    assert node.node_id in observer.state.live


def test_plaintext_is_accepted_until_the_last_migration_step() -> None:
    simulation = Simulation(1, keys=START)
    node = simulation.start(address_of(0)).node
    ping = pack_payload([pack_section(Proof(NO_COOKIE)), pack_section(Ping(7, 1, 0))])
    outsider, seal = NodeId(bytes(range(8))), TaggedSeal(CLUSTER)

    def count_replies(number: int) -> int:
        node.datagrams(1.0)
        node.receive(seal.seal(Header(outsider, WILDCARD_ID, number).pack(), ping), address_of(9), 1.0)
        return len(node.datagrams(1.0))

    assert count_replies(1) == 1
    node.use_keys(START.use(KEY.id), 1.0)
    assert count_replies(2) == 1
    node.use_keys(START.use(KEY.id).remove(PLAIN.id), 1.0)
    assert count_replies(3) == 0
    assert node.stats.refused == {"not sealed": 1}
