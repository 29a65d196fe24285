"""Benchmark cases, one per datagram type.

Each case also asserts that the node replies or forwards as it would in a real cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

from gossipgroups.protocol.groups.digest import DigestTree
from gossipgroups.protocol.registers import PresenceRegister
from gossipgroups.protocol.spanning import tree_of
from gossipgroups.protocol.wire.messages import (
    Ack,
    Buckets,
    Entry,
    Hashes,
    Ping,
    Repair,
    Rumours,
    Settling,
    Want,
)
from sims.cost.scene import GROUP, Scene

KNOWN = 12
"""Number of registers in a datagram of duplicate rumours."""
NEWS_STEP = 0.02
"""Seconds between changes. A shorter interval would hit the gossip rate limit."""
HIGH = 1 << 40
"""A stamp higher than any that the node has used."""

Case = Callable[[Scene], None]


def idle(scene: Scene) -> None:
    """Time a turn with no input and no timer due."""
    assert not scene.turn()


def ping(scene: Scene) -> None:
    """Time the reply to a ping."""
    assert len(scene.turn(scene.datagram(Ping(7, scene.digest, 0)))) == 1


def probe(scene: Scene) -> None:
    """Time sending a ping, excluding its ack."""
    _probe(scene, ping_timed=True)


def ack(scene: Scene) -> None:
    """Time processing an ack, excluding its ping."""
    _probe(scene, ping_timed=False)


def _probe(scene: Scene, *, ping_timed: bool) -> None:
    due = scene.node.next_deadline()
    [(datagram, target)] = scene.turn_at(due, [], timed=ping_timed)
    message = scene.member.read(datagram)
    [number] = [each.number for each in message.sections if isinstance(each, Ping)]
    answer = scene.datagram_from(message.receiver, Ack(number, scene.digest))
    assert not scene.turn_at(due, [(answer, target)], timed=not ping_timed)


def known(scene: Scene) -> None:
    """Time processing duplicate rumours."""
    held = islice(scene.node.state.replica.by_hash.values(), KNOWN)
    assert not scene.turn(scene.datagram(Rumours([each.packed for each in held])))


def news(scene: Scene) -> None:
    """Time forwarding a group change, excluding convergence."""
    change = _change(scene)
    sent = scene.turn(scene.datagram(Rumours([change.packed])), step=NEWS_STEP)
    live = scene.node.state.live
    places = tree_of(live, change.hash).neighbours(live.ids.index(scene.node.node_id))
    told = {target for _, target in sent} | {scene.source}
    assert told >= {scene.node.state.replica.nodes[live.ids[each]].address for each in places}
    _settle(scene, timed=False)


def settling(scene: Scene) -> None:
    """Time forwarding one convergence entry per hop, excluding the change itself."""
    scene.turn(scene.datagram(Rumours([_change(scene).packed])), step=NEWS_STEP, timed=False)
    _settle(scene, timed=True)


def repair(scene: Scene) -> None:
    """Time an anti-entropy exchange: the node lists its hashes, then sends the missing register."""
    replica = scene.node.state.replica
    lacked = next(iter(replica.groups.values())).hash
    theirs = DigestTree()
    for each in replica.by_hash:
        theirs.toggle(each ^ (each == lacked))
    for asked, answer in ((Buckets(*theirs.summary()), Hashes), (Want(lacked.to_bytes(8, "big")), Repair)):
        [(datagram, _)] = scene.turn(scene.datagram(asked))
        assert any(isinstance(each, answer) for each in scene.member.read(datagram).sections)


def _change(scene: Scene) -> PresenceRegister:
    """Return a new version of the peer's membership record."""
    held = scene.node.state.views[GROUP][scene.source.host]
    assert held.capabilities is not None
    return PresenceRegister(GROUP, held.member, held.clock + 1, held.node_id, held.epoch, held.capabilities)


def _settle(scene: Scene, *, timed: bool) -> None:
    """Send the node acknowledgements for the change, doubling their number until it converges."""
    live = scene.node.state.live
    place, size = live.ids.index(scene.node.node_id), len(live)
    scene.stamps += 1
    hop = 1
    while hop < size:
        places = {(place - hop - back) % size for back in range(hop)}
        bits = sum(1 << each for each in places).to_bytes((size + 7) // 8, "big")
        entry = Entry(GROUP, HIGH + scene.stamps, scene.node.state.views.digests[GROUP], bits)
        scene.turn(scene.datagram(Settling(live.digest, [entry])), timed=timed)
        hop *= 2
    assert scene.node._convergence.is_settled(GROUP)


CASES: dict[str, Case] = {
    "idle turn": idle,
    "ping in, ack out": ping,
    "ping out": probe,
    "ack in": ack,
    f"{KNOWN} registers, all known": known,
    "new register, forwarded": news,
    "convergence entry, forwarded": settling,
    "repair request, answered": repair,
}
"""Cases by row label."""


def cost(scene: Scene, case: Case, count: int) -> float:
    """Run a case `count` times and return the microseconds per timed turn."""
    scene.begin()
    for _ in range(count):
        case(scene)
    return scene.spent / scene.timed * 1e6
