"""Benchmark cases, one per datagram type.

Each case also asserts that the node replies or forwards as it would in a real cluster.
"""

from collections.abc import Callable
from itertools import islice

from gossipgroups.protocol.groups.digest import DigestTree
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.spanning import tree_of
from gossipgroups.protocol.wire.messages import (
    Ack,
    Acks,
    Buckets,
    Entry,
    Hashes,
    Ping,
    Repair,
    Rumours,
    Want,
)
from sims.cost.scene import GROUP, Scene

DUPLICATE_REGISTERS = 12
"""Number of registers in a datagram of duplicate rumours."""
CHANGE_INTERVAL = 0.02
"""Seconds between changes. A shorter interval would hit the gossip rate limit."""
BASE_STAMP = 1 << 40
"""A view version number higher than any that the node has used."""

Case = Callable[[Scene], None]


def idle(scene: Scene) -> None:
    """Measure the cost of a turn with no input and no timer due."""
    assert not scene.turn()


def ping(scene: Scene) -> None:
    """Measure the cost of replying to a ping."""
    assert len(scene.turn(scene.datagram(Ping(7, scene.digest, 0)))) == 1


def probe(scene: Scene) -> None:
    """Measure the cost of sending a ping, excluding its ack."""
    _probe(scene, ping_timed=True)


def ack(scene: Scene) -> None:
    """Measure the cost of processing an ack, excluding its ping."""
    _probe(scene, ping_timed=False)


def _probe(scene: Scene, *, ping_timed: bool) -> None:
    due = scene.node.next_deadline()
    [(datagram, target)] = scene.turn_at(due, [], timed=ping_timed)
    message = scene.member.read(datagram)
    [number] = [section.number for section in message.sections if isinstance(section, Ping)]
    reply = scene.datagram_from(message.receiver, Ack(number, scene.digest))
    assert not scene.turn_at(due, [(reply, target)], timed=not ping_timed)


def duplicate_rumours(scene: Scene) -> None:
    """Measure the cost of processing duplicate rumours."""
    stored = islice(scene.node.state.replica.by_hash.values(), DUPLICATE_REGISTERS)
    assert not scene.turn(scene.datagram(Rumours([register.packed for register in stored])))


def new_rumour(scene: Scene) -> None:
    """Measure the cost of forwarding a group change, excluding convergence."""
    change = _change(scene)
    sent = scene.turn(scene.datagram(Rumours([change.packed])), step=CHANGE_INTERVAL)
    live = scene.node.state.live
    indices = tree_of(live, change.hash).neighbours(live.ids.index(scene.node.node_id))
    recipients = {target for _, target in sent} | {scene.source}
    assert recipients >= {scene.node.state.replica.nodes[live.ids[position]].address for position in indices}
    _converge(scene, timed=False)


def convergence_entry(scene: Scene) -> None:
    """Measure the cost of forwarding acknowledgement bitmaps for a change, excluding the change itself."""
    scene.turn(scene.datagram(Rumours([_change(scene).packed])), step=CHANGE_INTERVAL, timed=False)
    _converge(scene, timed=True)


def repair(scene: Scene) -> None:
    """Measure an anti-entropy exchange in which the node lists its hashes, then sends a missing register."""
    replica = scene.node.state.replica
    missing = next(iter(replica.groups.values())).hash
    peer_tree = DigestTree()
    for register_hash in replica.by_hash:
        peer_tree.toggle(register_hash ^ (register_hash == missing))
    for request, reply in (
        (Buckets(*peer_tree.summary()), Hashes),
        (Want(missing.to_bytes(8, "big")), Repair),
    ):
        [(datagram, _)] = scene.turn(scene.datagram(request))
        assert any(isinstance(section, reply) for section in scene.member.read(datagram).sections)


def _change(scene: Scene) -> MembershipRegister:
    """Return a new version of the peer's membership record."""
    stored = scene.node.state.views[GROUP][scene.source.host]
    assert stored.capabilities is not None
    return MembershipRegister(
        GROUP, stored.member, stored.clock + 1, stored.node_id, stored.epoch, stored.capabilities
    )


def _converge(scene: Scene, *, timed: bool) -> None:
    """Send the node acknowledgements for the change, doubling their number until it converges."""
    live = scene.node.state.live
    index, size = live.ids.index(scene.node.node_id), len(live)
    scene.stamps += 1
    hop = 1
    while hop < size:
        indices = {(index - hop - back) % size for back in range(hop)}
        bits = sum(1 << position for position in indices).to_bytes((size + 7) // 8, "big")
        entry = Entry(GROUP, BASE_STAMP + scene.stamps, scene.node.state.views.digests[GROUP], bits)
        scene.turn(scene.datagram(Acks(live.digest, [entry])), timed=timed)
        hop *= 2
    assert scene.node._convergence.has_converged(GROUP)


CASES: dict[str, Case] = {
    "idle turn": idle,
    "ping in, ack out": ping,
    "ping out": probe,
    "ack in": ack,
    f"{DUPLICATE_REGISTERS} registers, all known": duplicate_rumours,
    "new register, forwarded": new_rumour,
    "convergence entry, forwarded": convergence_entry,
    "repair request, answered": repair,
}
"""Cases by row label."""


def cost(scene: Scene, case: Case, count: int) -> float:
    """Run a case `count` times and return the microseconds per timed turn."""
    scene.begin()
    for _ in range(count):
        case(scene)
    return scene.spent / scene.timed * 1e6
