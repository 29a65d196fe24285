"""What a watch shows about a process."""

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.quorum.exits import RETRY_DELAY, Exits
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.connections import TcpEvent

PEER = NodeRegister(NodeId(b"peerid\x1f\x0a"), 0, Status.ALIVE, Address("10.0.0.2", 7946), "peer")


def step(exits, live, absent, now):
    exits.choose(live, absent)
    exits.connect(now)


def watching(*changes):
    """Return the watches after these events. Each attempt is made as soon as it is due."""
    exits, now = Exits(lambda peer: True, None), 0.0
    for change in changes:
        step(exits, [PEER], (), now)
        if not exits.wanted:
            now = exits.deadline
            step(exits, [PEER], (), now)
        exits.changed(exits.wanted[0], change, now)
    return exits


def test_orderly_closure_is_an_exit():
    assert PEER.node_id in watching(TcpEvent.OPENED, TcpEvent.ENDED)
    assert PEER.node_id in watching(TcpEvent.OPENED, TcpEvent.ENDED, TcpEvent.REFUSED)


def test_reset_or_timeout_shows_nothing():
    exits = watching(TcpEvent.OPENED, TcpEvent.FAILED)
    assert PEER.node_id not in exits
    assert not exits.is_connected(PEER.node_id)


def test_connection_to_a_proxy_shows_nothing():
    exits = watching(TcpEvent.PROXIED)
    assert PEER.node_id not in exits
    assert not exits.is_connected(PEER.node_id)


def test_full_listener_has_not_exited():
    assert PEER.node_id not in watching(*[TcpEvent.OPENED, TcpEvent.ENDED] * 2)


def test_only_a_later_ack_refutes_an_exit():
    exits = watching(TcpEvent.OPENED, TcpEvent.ENDED)
    assert not exits.refute(PEER.node_id, -0.1)
    assert exits.refute(PEER.node_id, 0.1)
    assert PEER.node_id not in exits


def test_closure_after_the_death_still_counts():
    exits = watching(TcpEvent.OPENED)
    step(exits, [], [PEER.node_id], 5.0)
    assert exits.is_connected(PEER.node_id)
    exits.changed(exits.wanted[0], TcpEvent.ENDED, 5.2)
    assert PEER.node_id in exits


def test_late_closure_of_a_predecessor_is_no_exit_of_the_restarted_process():
    exits = watching(TcpEvent.OPENED)
    [old] = exits.wanted
    restarted = NodeRegister(NodeId(b"second\x1f\x0a"), 0, Status.ALIVE, PEER.address, "peer")
    step(exits, [restarted], [PEER.node_id], 5.0)
    exits.changed(old, TcpEvent.ENDED, 5.1)
    assert restarted.node_id not in exits
    for change in TcpEvent.OPENED, TcpEvent.ENDED:
        exits.changed(exits.wanted[0], change, 6.0)
    assert restarted.node_id in exits


def test_unverified_address_is_pinged_and_not_connected_to():
    verified, pings = [], []
    exits = Exits(verified.__contains__, lambda node_id, now: pings.append(now))
    for now in (0.0, 0.1, RETRY_DELAY):
        step(exits, [PEER], (), now)
    assert (exits.wanted, pings) == ((), [0.0, RETRY_DELAY])
    verified.append(PEER.peer)
    step(exits, [PEER], (), RETRY_DELAY + 0.01)
    assert [attempt.listener for attempt in exits.wanted] == [PEER.listener]


def test_watches_are_replaced_after_a_change_of_address():
    exits = watching(TcpEvent.OPENED)
    (old,) = exits.wanted
    exits.reconnect()
    step(exits, [PEER], (), 1.0)
    assert not exits.is_connected(PEER.node_id)
    assert [attempt == old for attempt in exits.wanted] == [False]
