"""Replies to cross-cluster diagnostic probes are authenticated and limited in size and rate."""

import random

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId, Peer
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.receiving.other_clusters import DIAGNOSTIC_PROBE, INSPECTION_RATE
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import Nack, Ping, Section
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, Seal, make_seal
from gossipgroups.runtime.logs.drop_log import DROP_ADVICE

HERE, THERE = Address("192.0.2.1", 1), Address("192.0.2.2", 7946)
ME = NodeId(b"\xa1" * 8)
ONE, OTHER = (KeyRing([Key(bytes([number]) * 32)]) for number in (1, 2))


def a_node(ring: KeyRing | None) -> Node:
    seal = make_seal("blue", ring, random.Random(1).randbytes)
    return Node(
        name="seed", address=THERE, seal=seal, config=Config.lan(), random=random.Random(2), now=100.0
    )


def a_probe(seal: Seal, *sections: Section, receiver: NodeId = WILDCARD_ID) -> bytes:
    outbox = Outbox(ME, seal)
    for section in sections or (Ping(7, 0, 0),):
        outbox.add(Peer(receiver, THERE), pack_section(section))
    ((datagram, _),) = outbox.drain(lambda room: [], lambda peer: b"")
    return datagram


def replies(node: Node, probe: bytes, now: float = 101.0) -> list[bytes]:
    assert node.receive(probe, HERE, now) is not None
    sent = node.datagrams(now)
    assert all(address == HERE for _, address in sent)
    return [datagram for datagram, _ in sent]


@pytest.mark.parametrize("ring", [None, ONE], ids=["without keys", "with keys"])
def test_probe_with_matching_keys_gets_a_reply(ring: KeyRing | None) -> None:
    seal = make_seal(ANY_CLUSTER, ring, random.Random(3).randbytes)
    probe = a_probe(seal)
    (reply,) = replies(a_node(ring), probe)
    packed, payload = seal.open(reply)
    assert unpack_header(packed).receiver == ME
    assert unpack_payload(payload) == [Nack(7)]
    assert len(reply) <= len(probe)


@pytest.mark.parametrize("ring", [None, OTHER], ids=["without keys", "with another key"])
def test_encrypted_node_ignores_probe_without_its_key(ring: KeyRing | None) -> None:
    assert not replies(a_node(ONE), a_probe(make_seal(ANY_CLUSTER, ring, random.Random(3).randbytes)))


@pytest.mark.parametrize("ring", [None, ONE], ids=["without keys", "with keys"])
def test_only_wildcard_probes_get_a_reply(ring: KeyRing | None) -> None:
    node = a_node(ring)
    anywhere = make_seal(ANY_CLUSTER, ring, random.Random(3).randbytes)
    green = make_seal("green", ring, random.Random(3).randbytes)
    assert not replies(node, a_probe(green)), "other clusters must get no reply"
    assert not replies(node, a_probe(anywhere, Nack(7))), "replying to a reply could loop forever"
    assert not replies(node, a_probe(anywhere, receiver=node.node_id))


def test_no_amplification_while_encryption_is_being_enabled() -> None:
    probe = a_probe(make_seal(ANY_CLUSTER, None, random.Random(3).randbytes))
    assert len(replies(a_node(KeyRing([PLAIN, *ONE.keys])), probe)) == 1
    assert not replies(a_node(KeyRing([*ONE.keys, PLAIN])), probe)


def test_probe_replies_are_rate_limited() -> None:
    node, seal = a_node(None), make_seal(ANY_CLUSTER, None, random.Random(3).randbytes)
    assert sum(len(replies(node, a_probe(seal))) for _ in range(1000)) == INSPECTION_RATE
    assert len(replies(node, a_probe(seal), now=103.0)) == 1


@pytest.mark.parametrize("ring", [None, ONE], ids=["without keys", "with keys"])
def test_probes_have_their_own_drop_reason(ring: KeyRing | None) -> None:
    node, entropy = a_node(ring), random.Random(3).randbytes
    for keys in {None, ring}:
        replies(node, a_probe(make_seal(ANY_CLUSTER, keys, entropy)))
    assert set(node.stats.refused) == {DIAGNOSTIC_PROBE}
    assert DIAGNOSTIC_PROBE not in DROP_ADVICE, "nothing to log"
    replies(node, a_probe(make_seal("green", ring, entropy)))
    assert len(node.stats.refused) == 2
