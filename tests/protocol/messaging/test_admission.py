"""Which datagrams reach a handler, on complete nodes."""

import random

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ANSWERED, MAX_MESSAGE, Answer, Ask, Cookie, Proof, Rumours
from gossipgroups.protocol.wire.seal import TaggedSeal
from tests.protocol.messaging.support import an_ask
from tests.support.nodes import CLUSTER, NOTHING, Wire, a_node, an_address, meet, opened, sealed


@pytest.fixture
def node():
    """A node that has the register of node 1, but has not validated its address."""
    node = Node(
        name="n0",
        address=an_address(0),
        seal=TaggedSeal(CLUSTER),
        config=Config.lan(),
        random=random.Random(1),
        now=0.0,
    )
    node._merge(a_node(1), 0.0)
    node.datagrams(0.0)
    return node


def deliver(node, *sections, source=1):
    """Deliver a datagram from node 1, and return it with the datagrams that the node sends."""
    datagram = sealed(1, node.node_id, *sections)
    node.receive(datagram, an_address(source), 0.0)
    return datagram, [sent for sent, _ in node.datagrams(0.0)]


def sections_of(datagrams, kind):
    return [section for sent in datagrams for section in opened(sent).sections if isinstance(section, kind)]


@pytest.mark.parametrize("size", [0, 20, 1000])
def test_unvalidated_sender_runs_no_handler_and_gets_no_more_than_it_sent(node, size):
    datagram, sent = deliver(node, Ask(1, 0, 0, b"", b"", bytes(size)))
    assert node.messenger.take_incoming() == []
    assert sections_of(sent, Answer) == []
    assert sum(map(len, sent)) <= len(datagram)


def test_request_is_served_once_its_sender_echoes_the_cookie(node):
    _, sent = deliver(node, an_ask(1))
    (cookie,) = sections_of(sent, Cookie)
    deliver(node, Proof(cookie.cookie), an_ask(1))
    assert len(node.messenger.take_incoming()) == 1


def test_cached_reply_is_not_sent_to_an_unvalidated_address(node):
    meet(node, 1)
    deliver(node, an_ask(1))
    (request,) = node.messenger.take_incoming()
    node.messenger.reply(request, ANSWERED, bytes(MAX_MESSAGE))
    assert sections_of((sent for sent, _ in node.datagrams(0.0)), Answer)
    node._merge(a_node(1).become(Status.ALIVE, 1, address=an_address(9)), 0.0)
    node.datagrams(0.0)
    datagram, sent = deliver(node, an_ask(1), source=9)
    assert sections_of(sent, Answer) == []
    assert sum(map(len, sent)) <= len(datagram)


@pytest.mark.parametrize("source", [1, 9], ids=["same address", "another address"])
def test_replayed_datagram_runs_no_handler_and_gets_no_reply(node, source):
    meet(node, 1)
    datagram, _ = deliver(node, an_ask(1))
    assert len(node.messenger.take_incoming()) == 1
    assert node.receive(datagram, an_address(source), 0.0) == "replayed"
    assert node.datagrams(0.0) == []
    assert node.messenger.take_incoming() == []


@pytest.mark.parametrize("status", Status, ids=lambda status: status.name.lower())
def test_only_live_sender_runs_a_handler(node, status):
    meet(node, 1)
    node._merge(a_node(1, 1, status), 0.0)
    deliver(node, an_ask(1))
    assert len(node.messenger.take_incoming()) == (status in (Status.ALIVE, Status.SUSPECT))


def test_dead_sender_is_told_so_that_it_can_refute_its_death(node):
    meet(node, 1)
    node._merge(dead := a_node(1, 1, Status.DEAD), 0.0)
    node.datagrams(0.0)
    _, sent = deliver(node, an_ask(1))
    assert Rumours([dead.packed]) in sections_of(sent, Rumours)


def test_sender_without_a_register_runs_no_handler(node):
    meet(node, 2)
    assert node.receive(sealed(2, node.node_id, an_ask(1)), an_address(2), 0.0) is None
    node.datagrams(0.0)
    assert node.messenger.take_incoming() == []


def test_handler_runs_once_when_a_partition_outlasts_the_registers():
    wire = Wire(2, config=Config.lan().but(forget_after=20.0))
    asker, recipient = wire.nodes
    wire.submit(recipient, Join("g", "member", NOTHING, create=True))
    wire.run(2.0)
    call = GroupAsk("g", "topic", b"value", wire.now + 3600.0)
    asker.messenger.ask(call, None, wire.now)
    wire.run(1.0)
    (request,) = recipient.messenger.take_incoming()
    wire.pause(asker)  # so that its call stays open
    wire.cut = lambda source, target: True
    assert wire.run_until(lambda: asker.node_id not in recipient.state.replica.nodes, 120.0)
    recipient.messenger.reply(request, ANSWERED, b"reply")
    wire.run(1.0)
    wire.cut = lambda source, target: False
    wire.resume(asker)
    assert wire.run_until(lambda: not call.pending, 60.0)
    assert call.values == {"member": b"reply"}
    assert recipient.messenger.take_incoming() == []
