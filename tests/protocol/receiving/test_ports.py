"""Validation of genuine and forged ICMP port unreachable reports."""

import random

import pytest

from gossipgroups.events import NodeSuspected
from gossipgroups.protocol.ids import WILDCARD_ID, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.receiving.ports import REPORT_RATE, TOO_MANY, UNQUOTED
from gossipgroups.protocol.wire.header import HEADER_BYTES, Header, unpack_header
from gossipgroups.protocol.wire.seal import KeyedSeal, Seal, TaggedSeal, quoted_header
from gossipgroups.protocol.wire.window import WINDOW
from gossipgroups.transport.udp.interface import QUOTED
from tests.support.nodes import CLUSTER, Wire, an_address, an_id, sealed_as

KEYED = KeyedSeal(CLUSTER, KeyRing([Key(bytes(32))]), random.Random(1).randbytes)


@pytest.mark.parametrize("seal", [TaggedSeal(CLUSTER), KEYED], ids=["tagged", "sealed"])
def test_header_is_extracted_only_from_a_long_enough_icmp_payload(seal: Seal) -> None:
    header = Header(an_id(1), an_id(2), 3)
    datagram = seal.seal(header.pack(), b"payload" * 9)
    at = datagram.index(header.pack())
    for size in range(QUOTED + 1):
        found = quoted_header(datagram[:size])
        assert found == (header.pack() if size >= at + HEADER_BYTES else None)
    assert at + HEADER_BYTES <= QUOTED, "the header must fit in the quoted bytes"
    assert quoted_header(b"\x07" + datagram[1:]) is None


def _three_nodes() -> tuple[Wire, Node, Node, Node]:
    wire = Wire(3)
    assert wire.run_until(wire.agree, 10)
    wire.run(3)
    prober, target, other = wire.nodes
    return wire, prober, target, other


def _refused(wire: Wire, node: Node, target: Node, quoted: bytes) -> None:
    node.refused(target.state.own.address, quoted, wire.now)
    wire.turn(node)


def test_forged_icmp_errors_cause_no_suspicion() -> None:
    wire, prober, target, other = _three_nodes()
    genuine = unpack_header(quoted_header(wire.last_sent(prober, target)) or b"")
    wire.sent.clear()
    forged = [
        b"",
        b"\x01" * QUOTED,
        sealed_as(genuine)[: 1 + HEADER_BYTES],
        sealed_as(genuine._replace(sender=other.node_id)),
        sealed_as(genuine._replace(sender=NodeId(b"stranger"))),
        sealed_as(genuine._replace(receiver=other.node_id)),
        sealed_as(genuine._replace(receiver=an_id(77))),
        sealed_as(genuine._replace(number=genuine.number + 10_000)),
        sealed_as(genuine._replace(number=0)),
        sealed_as(genuine._replace(receiver=WILDCARD_ID)),
    ]
    for _ in range(2):
        for quoted in forged:
            _refused(wire, prober, target, quoted)
    assert wire.sent == [], "a forged report must not trigger a probe"
    assert target.node_id not in prober.state.live.suspects
    wire.run(3)
    assert target.stats.refutations == 0
    assert not any(isinstance(event, NodeSuspected) for events in wire.events.values() for event in events)
    assert prober.stats.disbelieved == {UNQUOTED: 2 * len(forged) - 1}


def test_genuine_icmp_error_is_accepted_once() -> None:
    wire, prober, target, _ = _three_nodes()
    quoted = wire.last_sent(prober, target)
    for _ in range(3):
        _refused(wire, prober, target, quoted)
    assert target.node_id not in prober.state.live.suspects, "the probe is still pending"
    _refused(wire, prober, target, wire.last_sent(prober, target))
    assert target.node_id in prober.state.live.suspects, "the probe was refused too"
    assert prober.stats.disbelieved == {UNQUOTED: 2}


def test_icmp_errors_are_deduplicated_within_a_turn() -> None:
    wire, prober, target, _ = _three_nodes()
    genuine = unpack_header(quoted_header(wire.last_sent(prober, target)) or b"")
    for number in (genuine.number, genuine.number - 1):
        prober.refused(target.state.own.address, sealed_as(genuine._replace(number=number)), wire.now)
    assert target.node_id not in prober.state.live.suspects
    assert prober.stats.disbelieved == {}


def test_icmp_error_for_an_old_datagram_is_ignored() -> None:
    wire, prober, target, _ = _three_nodes()
    quoted = wire.last_sent(prober, target)
    number = unpack_header(quoted_header(quoted) or b"").number
    prober._outbox._number = number + WINDOW
    _refused(wire, prober, target, quoted)
    assert prober.stats.disbelieved == {UNQUOTED: 1}


def test_icmp_errors_over_the_rate_limit_are_counted_and_ignored() -> None:
    wire, prober, target, _ = _three_nodes()
    genuine = unpack_header(quoted_header(wire.last_sent(prober, target)) or b"")
    prober._outbox._number = 5000
    for number in range(4500, 5000):
        _refused(wire, prober, target, sealed_as(genuine._replace(number=number)))
    assert prober.stats.disbelieved[TOO_MANY] == 500 - REPORT_RATE


def test_node_is_alone_when_seed_port_is_closed() -> None:
    wire = Wire()
    wire.closed_ports_answer = True
    node = wire.add()
    node.seek((an_address(50),), wire.now)
    wire.turn(node)
    wire.run(1)
    assert node.alone
