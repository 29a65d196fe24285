"""Encrypted clusters: normal operation, key rotation and rejection of unauthenticated traffic."""

import os
import random
from collections.abc import Iterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

from gossipgroups import (
    Config,
    Coordinator,
    Key,
    KeyFile,
    KeyInUse,
    KeyNotHeld,
    KeyRing,
    NodeEvent,
    SeedsUnreachable,
    UnknownKey,
    open_coordinator,
)
from gossipgroups.errors import InvalidValue, LimitExceeded
from gossipgroups.protocol.ids import WILDCARD_ID
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import MAX_COUNTER
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import Buckets, Ping, Rumours
from gossipgroups.protocol.wire.seal import KeyedSeal, Seal, TaggedSeal, make_seal
from gossipgroups.testing import SimulatedNetwork
from gossipgroups.transport.network import KERNEL
from sims.engine.simulation import Simulation, address_of
from tests.support.nodes import CLUSTER, a_node, an_address, an_id
from tests.support.waiting import eventually

OLD, NEW = Key(bytes(range(32))), Key(bytes(range(1, 33)))
HOSTS = [f"h{number}" for number in range(16)]
LIMIT = 60.0


@pytest.fixture
def network() -> Iterator[SimulatedNetwork]:
    with SimulatedNetwork(seed=3, hosts=HOSTS) as network:
        yield network


async def open_all(
    stack: AsyncExitStack, network: SimulatedNetwork, keys: object, count: int
) -> list[Coordinator]:
    opened: list[Coordinator] = []
    for host in HOSTS[:count]:
        coordinator = open_coordinator(
            host,
            bind=f"{network.address(host)}:7946",
            seeds=[str(peer.node.address) for peer in opened[:1]],
            keys=keys,  # type: ignore[arg-type]
        )
        opened += [await stack.enter_async_context(coordinator)]
    await eventually(
        lambda: all(len([node for node in peer.nodes() if node.status.live]) == count for peer in opened),
        "all nodes are live",
        limit=LIMIT,
    )
    return opened


async def test_encrypted_cluster_converges(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with AsyncExitStack() as stack:
        one, two, three = await open_all(stack, network, KeyRing([OLD]), 3)
        assert await one.join_group("workers", create=True)
        assert two.get_members("workers") == three.get_members("workers") == {"h0"}
        assert all(node.key_ids == (OLD.id,) for node in three.nodes())
        assert not any(peer.stats()["refused"] for peer in (one, two, three))


@pytest.mark.parametrize(
    ("keys", "counted"),
    [(None, "not sealed"), (KeyRing([NEW]), "unknown key")],
)
async def test_node_without_key_is_rejected_and_logged(
    network: SimulatedNetwork,
    autojump_clock: MockClock,
    caplog: pytest.LogCaptureFixture,
    keys: KeyRing | None,
    counted: str,
) -> None:
    async with AsyncExitStack() as stack:
        (one,) = await open_all(stack, network, KeyRing([OLD]), 1)
        before = one.stats()["sent"]
        with pytest.raises(SeedsUnreachable, match="keys"):
            async with open_coordinator(
                "h1", bind=f"{network.address('h1')}:7946", seeds=["h0:7946"], keys=keys
            ):
                pass
        assert one.stats()["sent"] == before
        assert one.stats()["refused"][counted] > 0
        assert len(one.nodes()) == 1
        messages = [record.getMessage() for record in caplog.records if "dropped" in record.getMessage()]
        assert 0 < len(messages) <= 10
        assert network.address("h1") in messages[0]


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
async def test_key_rotation_emits_no_events(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    async with AsyncExitStack() as stack:
        cluster = await open_all(stack, network, KeyRing([OLD]), 16)
        await cluster[0].join_group("workers", create=True)
        await trio.sleep(5)
        streams = [await stack.enter_async_context(peer.events()) for peer in cluster]
        await cluster[0].add_key(NEW)
        with pytest.raises(KeyNotHeld) as caught:
            await cluster[0].use_key(NEW.id)
        assert set(caught.value.nodes) == set(HOSTS[1:])
        for peer in cluster:
            await peer.add_key(NEW)
        await eventually(lambda: keys_converged(cluster, (OLD.id, NEW.id)), "key added", limit=LIMIT)
        for peer in cluster[:-1]:
            await peer.use_key(NEW.id)
        used = [NEW.id] * 15 + [OLD.id]
        await eventually(lambda: primary_keys(cluster[0]) == used, "15 nodes switched keys", limit=LIMIT)
        with pytest.raises(KeyInUse, match="h15"):
            await cluster[0].remove_key(OLD.id)
        await cluster[-1].use_key(NEW.id)
        await eventually(
            lambda: keys_converged(cluster, (NEW.id, OLD.id)), "all nodes switched keys", limit=LIMIT
        )
        for peer in cluster:
            await peer.remove_key(OLD.id)
        await eventually(lambda: keys_converged(cluster, (NEW.id,)), "key removed", limit=LIMIT)
        await trio.sleep(30)
        for stream in streams:
            with trio.move_on_after(0.1):
                pytest.fail(f"unexpected event during key rotation: {await anext(stream)}")
        assert all(not peer.stats()["refused"] for peer in cluster)
        with pytest.raises(UnknownKey):
            await cluster[0].use_key(OLD.id)


def keys_converged(coordinators: list[Coordinator], key_ids: tuple[str, ...]) -> bool:
    return all(node.key_ids == key_ids for peer in coordinators for node in peer.nodes())


def primary_keys(coordinator: Coordinator) -> list[str]:
    order = {name: index for index, name in enumerate(HOSTS)}
    return [node.key_ids[0] for node in sorted(coordinator.nodes(), key=lambda node: order[node.name])]


async def test_key_file_is_reloaded_unless_invalid(
    network: SimulatedNetwork, autojump_clock: MockClock, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "cluster.keys"
    file = KeyFile(path)
    file.write(KeyRing([OLD]))
    async with AsyncExitStack() as stack:
        one, two = await open_all(stack, network, file, 2)
        path.write_text("no key\n")
        await eventually(lambda: "cannot reload its keys" in caplog.text, "warning logged", limit=LIMIT)
        assert one.node.key_ids == (OLD.id,)
        file.write(KeyRing([OLD, NEW]))
        await eventually(lambda: keys_converged([one, two], (OLD.id, NEW.id)), "keys reloaded", limit=LIMIT)
        assert OLD.text not in caplog.text


async def test_premature_key_file_change_logs_affected_nodes(
    network: SimulatedNetwork, autojump_clock: MockClock, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "cluster.keys"
    KeyFile(path).write(KeyRing([OLD]))
    async with AsyncExitStack() as stack:
        (one,) = await open_all(stack, network, path, 1)
        seeds = [str(one.node.address)]
        await stack.enter_async_context(
            open_coordinator("h1", bind=f"{network.address('h1')}:7946", seeds=seeds, keys=KeyRing([OLD]))
        )
        await eventually(lambda: len(one.nodes()) == 2, "second node joined", limit=LIMIT)
        KeyFile(path).write(KeyRing([NEW]))
        await eventually(lambda: "is still used by 'h1'" in caplog.text, "warning logged", limit=LIMIT)
        assert f"key {NEW.id} is missing on 'h1'" in caplog.text


async def test_invalid_keys_are_rejected(network: SimulatedNetwork, autojump_clock: MockClock) -> None:
    for keys in (OLD.text, "/no/such/file", "env:NO_SUCH_VARIABLE", 7):
        with pytest.raises(InvalidValue) as caught:
            async with open_coordinator("h0", seeds=(), keys=keys):  # type: ignore[arg-type]
                pass
        assert OLD.text not in str(caught.value)
    async with open_coordinator("h0", seeds=()) as plain:
        assert plain.node.key_ids == ()
        with pytest.raises(InvalidValue, match="without keys"):
            await plain.add_key(NEW)
        for call in (plain.use_key, plain.remove_key):
            with pytest.raises(InvalidValue, match="hexadecimal digits"):
                await call("key")
        with pytest.raises(InvalidValue, match="must be a Key"):
            await plain.add_key(NEW.text)  # type: ignore[arg-type]


def a_keyed_node(number: int = 0) -> Node:
    return Node(
        name=f"n{number}",
        address=an_address(number),
        seal=make_seal(CLUSTER, KeyRing([OLD]), random.Random(number).randbytes),
        config=Config.lan(),
        random=random.Random(number),
        now=0.0,
    )


_JOIN_PAYLOAD = pack_payload(
    [
        pack_section(Ping(7, 1, 0)),
        pack_section(Buckets(2**64 - 1, bytes(range(1, 65)) * 8)),
        pack_section(Rumours([a_node(1).packed])),
    ],
)


def join_request(seal: Seal, node: Node | None = None, number: int = 1) -> bytes:
    """Return a join request addressed to `node`, or to the wildcard id."""
    header = Header(an_id(1), WILDCARD_ID if node is None else node.node_id, number)
    return seal.seal(header.pack(), _JOIN_PAYLOAD)


unauthenticated = st.one_of(
    st.binary(max_size=1500),
    st.sampled_from(
        [
            join_request(TaggedSeal(CLUSTER)),
            join_request(KeyedSeal(CLUSTER, KeyRing([NEW]), random.Random(1).randbytes)),
            join_request(KeyedSeal("other", KeyRing([OLD]), random.Random(1).randbytes)),
        ]
    ),
)


@given(st.lists(unauthenticated, min_size=1, max_size=20))
def test_unauthenticated_datagrams_get_no_reply_and_change_no_state(datagrams: list[bytes]) -> None:
    node = a_keyed_node()
    node.datagrams(0.0)
    digest, deadline = node.state.replica.digest, node.next_deadline()
    for datagram in datagrams:
        assert node.receive(datagram, an_address(9), 0.0) is not None
    node.tick(0.0)
    assert node.datagrams(0.0) == []
    assert node.events() == []
    assert (node.state.replica.digest, node.next_deadline()) == (digest, deadline)
    assert node.stats.refused.total() == len(datagrams)


def test_authenticated_request_gets_reply() -> None:
    node = a_keyed_node()
    seal = KeyedSeal(CLUSTER, KeyRing([OLD]), random.Random(1).randbytes)
    assert node.receive(join_request(seal, node), an_address(1), 0.0) is None
    node.tick(0.0)
    assert node.datagrams(0.0)


def test_encrypted_cluster_detects_crash() -> None:
    simulation = Simulation(5, keys=KeyRing([OLD]))
    processes = [
        simulation.start(address_of(index), seeds=[address_of(0)] if index else []) for index in range(8)
    ]
    simulation.advance(20.0)
    simulation.crash(processes[3])
    simulation.advance(20.0)
    for process in simulation.processes.values():
        assert len(process.node.state.live.ids) == 7
        assert not process.node.stats.refused


def test_key_change_emits_no_node_event() -> None:
    node = a_keyed_node()
    node.events()
    node.use_keys(KeyRing([OLD, NEW]), 1.0)
    assert not [event for event in node.events() if isinstance(event, NodeEvent)]
    assert node.state.own.incarnation == 1
    assert node.state.own.key_ids == KeyRing([OLD, NEW]).packed_ids
    node.use_keys(KeyRing([OLD, NEW]), 2.0)
    assert node.state.own.incarnation == 1


def test_salts_use_os_urandom() -> None:
    assert KERNEL.entropy(an_address(0)) is os.urandom


def test_key_change_fails_on_incarnation_overflow() -> None:
    node = a_keyed_node()
    node._merge(node.state.own.become(Status.ALIVE, MAX_COUNTER), 1.0)
    with pytest.raises(LimitExceeded, match="incarnation"):
        node.use_keys(KeyRing([NEW]), 2.0)
    assert node.keys == KeyRing([OLD])
