"""Predicts a node's traffic when idle and per group change.

Sizes come from real encoded messages and include IPv4 and UDP headers. Lost datagrams count as sent.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, exp

from gossipgroups.config import Config
from gossipgroups.plan.network import Network
from gossipgroups.plan.rumours import CHILD_HOPS, retry_times
from gossipgroups.plan.spreading import Convergence
from gossipgroups.protocol.convergence.polls import POLL_FANOUT, SUBTREE_RETRY_FACTOR
from gossipgroups.protocol.gossip import extra_copies, has_trees
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.dissemination import retransmit_limit
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.messages import (
    SILENT,
    Accusation,
    Accusations,
    Ack,
    Acks,
    Entry,
    Nack,
    Ping,
    PingReq,
    Rumours,
    Section,
)
from gossipgroups.protocol.wire.outbox import ROOM
from gossipgroups.protocol.wire.seal import SEAL_BYTES, TAGGED_BYTES

DUPLICATE_FRACTION = 0.2
"""Fraction of random gossip that arrives before the tree's copy. Fitted to the simulator."""
IP_BYTES = 28
"""Combined size of the IPv4 and UDP headers."""
_A, _B = NodeId(b"a" * 8), NodeId(b"b" * 8)
_FULL = 2**64 - 1
_PING, _ACK = Ping(2**31, _FULL, 2**20), Ack(2**31, _FULL)
_ACCUSED = Accusations([Accusation(_A, 1, _B, SILENT)])
_REFUTED = Rumours([NodeRegister(_A, 1, Status.ALIVE, Address("10.0.0.1", 7946), "10.0.0.1").packed])
_JOINED = Rumours([MembershipRegister("workers", "member-1", 1, _A, 1, b"\xc0").packed])


@dataclass(frozen=True, slots=True)
class Rate:
    """The number of datagrams and bytes that one node sends."""

    datagrams: float
    bytes: float

    def __add__(self, other: Rate) -> Rate:
        return Rate(self.datagrams + other.datagrams, self.bytes + other.bytes)

    def times(self, factor: float) -> Rate:
        """Return this rate multiplied by `factor`."""
        return Rate(self.datagrams * factor, self.bytes * factor)


def _sent(sections: Sequence[Section], sealed: bool, datagrams: float = 1.0) -> Rate:
    envelope = IP_BYTES + (SEAL_BYTES if sealed else TAGGED_BYTES)
    payload = len(pack_payload([pack_section(section) for section in sections]))
    return Rate(datagrams, datagrams * (envelope + payload))


def idle(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return an idle node's traffic per second."""
    probes = _probes(config, network, nodes, sealed).times(1 / config.probe_period)
    return probes + _suspicions(config, network, nodes, sealed)


def stray_datagrams(config: Config, network: Network, nodes: int) -> float:
    """Return the rumours and requests that a node receives per second, excluding direct pings.

    The pings of all relays for one probe arrive at the same time, and count as one.
    """
    unanswered = network.unanswered(config) / config.probe_period
    requests = unanswered * (1 + min(config.indirect_probes, nodes - 2))
    return requests + _suspicions(config, network, nodes, sealed=False).datagrams


def false_suspicions(config: Config, network: Network, nodes: int) -> float:
    """Return the number of false suspicions per node per hour."""
    return 3600 / config.probe_period * network.false_probe(config, nodes)


def change(config: Config, network: Network, nodes: int, sealed: bool, converged: Convergence) -> Rate:
    """Return the mean traffic per node for one group change."""
    rumours = float(min(config.fanout, nodes - 1))
    if has_trees(nodes, config):
        # Along the tree. A node that received the rumour at random first also sends it to its parent.
        rumours = (nodes - 1) / nodes + extra_copies(nodes) * (1 + DUPLICATE_FRACTION)
    # Acknowledgements up and down the tree, except those piggybacked on the rumour.
    pushes = 2 * (nodes - 1) / nodes - rumours / (nodes - 1)
    # Nodes that time out poll their peers, even if nothing was lost.
    parents = ceil((nodes - 1) / BRANCHES) / nodes
    polls = network.loss
    for fraction, factor, targets, done in (
        (parents, SUBTREE_RETRY_FACTOR, POLL_FANOUT, converged.root),
        (1.0, 1.0, 1, converged.any_node),
    ):
        waits = retry_times(config, factor)
        polls += fraction * targets * sum(1 - done.at(at + CHILD_HOPS * network.hop) for at in waits)
    polls *= 1 + network.arrives
    entry = Acks(_FULL, [Entry("workers", 300, _FULL, bytes((nodes + 7) // 8))])
    empty = _sent((), sealed).bytes
    # A converged rumour is not piggybacked on the way down.
    transmissions = min(rumours + 1.0, retransmit_limit(config.retransmit_multiplier, nodes))
    return Rate(
        rumours + pushes + polls,
        (rumours + pushes + polls) * empty
        + (2 * (nodes - 1) / nodes + polls) * (_sent([entry], sealed).bytes - empty)
        + transmissions * (_sent([_JOINED], sealed).bytes - empty),
    )


def _probes(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return a node's direct and indirect probe traffic per period."""
    arrives = network.arrives
    targets = network.unanswered(config) * min(config.indirect_probes, nodes - 2)
    pings, acks = 1 + targets * arrives, arrives + targets * (arrives**2 + arrives**3)
    return (
        _sent([_PING], sealed, pings)
        + _sent([_ACK], sealed, acks)
        + _sent([PingReq(2**31, _A)], sealed, targets)
        + _sent([Nack(2**31)], sealed, targets * arrives * (1 - arrives**2))
    )


def _suspicions(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return a node's rate-limited traffic per second for false suspicions and refutations."""
    rate = nodes * false_suspicions(config, network, nodes) / 3600
    fanout = min(config.fanout, nodes - 1)
    transmissions = retransmit_limit(config.retransmit_multiplier, nodes)
    busy = max(0.0, transmissions / fanout - 1) * config.gossip_interval
    rounds = (1 - exp(-rate * busy)) / config.gossip_interval
    # Suspicions and refutations are sent immediately, up to their rate limit.
    immediate = 2 * rate / (1 + rate * config.gossip_interval)
    datagrams = fanout * (rounds + immediate)
    empty = _sent((), sealed)
    items = _sent([_ACCUSED, _REFUTED], sealed).bytes - empty.bytes
    return Rate(datagrams, datagrams * empty.bytes + min(rate * transmissions * items, datagrams * ROOM))
