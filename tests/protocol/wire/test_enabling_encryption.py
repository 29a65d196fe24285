"""A running cluster without keys gets some, one node at a time, and nobody notices. It can go back, too."""

from __future__ import annotations

import random
from collections.abc import Callable, Collection, Sequence

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import PLAIN, Key, KeyRing
from gossipgroups.events import DeclaredDead, Event, NodeFailed
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import ANYBODY, NodeId
from gossipgroups.protocol.keys import unpack_key_ids
from gossipgroups.protocol.observer import Observer
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Ping, Proof
from gossipgroups.protocol.wire.seal import TaggedSeal, make_seal
from gossipgroups.testing import Line
from sims.engine.process import Process
from sims.engine.simulation import CLUSTER, Simulation, address_of
from sims.engine.watching import Watcher

pytestmark = pytest.mark.usefixtures("untraced")
KEY = Key(bytes(range(32)))
START = KeyRing([PLAIN, KEY])
SIZE = 5
THERE: tuple[Callable[[KeyRing], KeyRing], ...] = (
    lambda ring: ring.use(KEY.id),
    lambda ring: ring.remove(PLAIN.id),
)
BACK: tuple[Callable[[KeyRing], KeyRing], ...] = (
    lambda ring: ring.add(PLAIN),
    lambda ring: ring.use(PLAIN.id),
    lambda ring: ring.remove(KEY.id),
)


class Deaths(Watcher):
    """Which nodes were reported dead."""

    def __init__(self) -> None:
        self.of: set[NodeId] = set()
        self.denied = 0

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.of |= {each.node_id for each in events if isinstance(each, NodeFailed)}
        self.denied += sum(isinstance(each, DeclaredDead) for each in events)


class Cluster:
    """Processes with a member each, and a key ring of their own."""

    def __init__(self, seed: int, loss: float) -> None:
        self.deaths = Deaths()
        self.simulation = Simulation(seed, line=Line(loss=loss), watchers=[self.deaths])
        self.rings: list[KeyRing | None] = [None] * SIZE
        self.crashed: set[NodeId] = set()
        for place in range(SIZE):
            self.start(place)
        self.wait()

    def at(self, place: int) -> Process:
        return self.simulation.processes[address_of(place)]

    def start(self, place: int) -> None:
        self.simulation.keys = self.rings[place]
        seeds = [address_of(other) for other in range(SIZE) if other != place]
        process = self.simulation.start(address_of(place), seeds=seeds)
        self.simulation.submit(process, Join("g", f"m{place}", encode_capabilities(None), create=True))

    def restart(self, place: int, *, crash: bool) -> None:
        """End a process, and start it again with the ring that it has now."""
        process = self.at(place)
        if crash:
            self.crashed.add(process.node.node_id)
            self.simulation.crash(process)
        else:
            self.simulation.stop(process)
            while process.running:
                self.simulation.advance(0.1)
        self.start(place)

    def change(self, place: int, ring: KeyRing) -> None:
        self.rings[place] = ring
        process = self.at(place)
        process.node.use_keys(ring, process.clock.read(self.simulation.now))
        self.simulation.seek(process, process.node.seeds)

    def wait(self) -> None:
        """Wait until everybody sees all nodes, all members, and the keys of all."""
        for _ in range(600):
            if self.is_whole():
                return
            self.simulation.advance(0.1)
        raise AssertionError([len(each.node.state.live) for each in self.simulation.processes.values()])

    def is_whole(self) -> bool:
        nodes = [each.node for each in self.simulation.processes.values()]
        ids = {node.node_id for node in nodes}
        keys = {each: () if ring is None else ring.ids for each, ring in enumerate(self.rings)}
        return all(
            set(node.state.live.ids) == ids
            and len(node.state.views["g"]) == SIZE
            and all(
                unpack_key_ids(node.state.replica.nodes[self.at(place).node.node_id].key_ids) == held
                for place, held in keys.items()
            )
            for node in nodes
        )

    def refused(self) -> set[str]:
        """Why datagrams were dropped."""
        return {why for each in self.simulation.processes.values() for why in each.node.stats.refused}


def take_step(
    cluster: Cluster, order: Collection[int], change: Callable[[KeyRing], KeyRing], restarts: dict[int, bool]
) -> None:
    """Change the ring of one node after the other. After some of them, restart another one."""
    for place in order:
        ring = cluster.rings[place]
        assert ring is not None
        cluster.change(place, change(ring))
        cluster.simulation.advance(0.3)
        if place in restarts:
            cluster.restart((place + 1) % SIZE, crash=restarts[place])
    cluster.wait()


orders = st.permutations(range(SIZE))


@settings(max_examples=15)
@given(
    st.integers(0, 2**32),
    st.sampled_from([0.0, 0.05]),
    st.lists(orders, min_size=6, max_size=6),
    st.dictionaries(st.integers(0, SIZE - 1), st.booleans(), max_size=2),
)
def test_a_cluster_without_keys_gets_some_and_loses_nobody(
    seed: int, loss: float, orders: list[list[int]], restarts: dict[int, bool]
) -> None:
    cluster = Cluster(seed, loss)
    for place in orders[0]:
        cluster.rings[place] = START
        cluster.restart(place, crash=False)
        cluster.simulation.advance(0.3)
    cluster.wait()
    for order, change in zip(orders[1:], (*THERE, *BACK), strict=True):
        take_step(cluster, order, change, restarts)
    assert cluster.deaths.of <= cluster.crashed
    assert cluster.deaths.denied == 0
    assert not cluster.refused() & {"sealed", "not sealed", "unknown key", "forged"}


@pytest.mark.parametrize("ring", [START, START.use(KEY.id)], ids=["plain", "encrypted"])
@pytest.mark.parametrize("seed_ring", [START, START.use(KEY.id)], ids=["to plain", "to encrypted"])
def test_a_node_joins_another_that_is_a_step_ahead_or_behind(ring: KeyRing, seed_ring: KeyRing) -> None:
    simulation = Simulation(1, keys=seed_ring)
    simulation.start(address_of(0))
    simulation.keys = ring
    process = simulation.start(address_of(1), seeds=[address_of(0)])
    simulation.advance(1.0)
    assert process.node.joined
    assert len(process.node.state.live) == 2


def test_a_look_from_afar_is_answered_while_plain_datagrams_are_accepted() -> None:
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


def test_strangers_are_heard_until_the_last_step() -> None:
    simulation = Simulation(1, keys=START)
    node = simulation.start(address_of(0)).node
    ping = pack_payload([pack_section(Proof(NO_COOKIE)), pack_section(Ping(7, 1, 0))])
    stranger, seal = NodeId(bytes(range(8))), TaggedSeal(CLUSTER)

    def answers(number: int) -> int:
        node.datagrams(1.0)
        node.receive(seal.seal(Header(stranger, ANYBODY, number).pack(), ping), address_of(9), 1.0)
        return len(node.datagrams(1.0))

    assert answers(1) == 1
    node.use_keys(START.use(KEY.id), 1.0)
    assert answers(2) == 1
    node.use_keys(START.use(KEY.id).remove(PLAIN.id), 1.0)
    assert answers(3) == 0
    assert node.stats.refused == {"not sealed": 1}
