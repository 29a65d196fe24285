"""Predicts what a node sends while nothing changes, and for one change of a group.

Sizes are measured with real messages, and include the headers of IPv4 and UDP. Lost datagrams are included.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import ceil, exp

from gossipgroups.config import Config
from gossipgroups.plan.network import Network
from gossipgroups.plan.rumours import CHILD_HOPS, retry_times
from gossipgroups.plan.spreading import Convergence
from gossipgroups.protocol.convergence.tracker import ASKED, IMPATIENCE
from gossipgroups.protocol.gossip import BESIDE_TREES, has_trees
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import NodeRegister, PresenceRegister
from gossipgroups.protocol.spanning import BRANCHES
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.dissemination import retransmit_limit
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.messages import (
    SILENT,
    Accusation,
    Accusations,
    Ack,
    Entry,
    Nack,
    Ping,
    PingReq,
    Rumours,
    Section,
)
from gossipgroups.protocol.wire.messages import Settling as SettlingSection
from gossipgroups.protocol.wire.outbox import ROOM
from gossipgroups.protocol.wire.seal import SEAL_BYTES, TAGGED_BYTES

DUPLICATE_SHARE = 0.2
"""Share of random messages that arrive before the one along the tree. Fitted to the simulator."""
IP_BYTES = 28
"""Size of the headers of IPv4 and UDP."""
_A, _B = NodeId(b"a" * 8), NodeId(b"b" * 8)
_FULL = 2**64 - 1
_PING, _ACK = Ping(2**31, _FULL, 2**20), Ack(2**31, _FULL)
_ACCUSED = Accusations([Accusation(_A, 1, _B, SILENT)])
_REFUTED = Rumours([NodeRegister(_A, 1, Status.ALIVE, Address("10.0.0.1", 7946), "10.0.0.1").packed])
_JOINED = Rumours([PresenceRegister("workers", "member-1", 1, _A, 1, b"\xc0").packed])


@dataclass(frozen=True, slots=True)
class Rate:
    """Datagrams and bytes that one node sends."""

    datagrams: float
    bytes: float

    def __add__(self, other: Rate) -> Rate:
        return Rate(self.datagrams + other.datagrams, self.bytes + other.bytes)

    def times(self, factor: float) -> Rate:
        """Return this rate multiplied by `factor`."""
        return Rate(self.datagrams * factor, self.bytes * factor)


def _sent(sections: Sequence[Section], sealed: bool, datagrams: float = 1.0) -> Rate:
    envelope = IP_BYTES + (SEAL_BYTES if sealed else TAGGED_BYTES)
    payload = len(pack_payload([pack_section(each) for each in sections]))
    return Rate(datagrams, datagrams * (envelope + payload))


def idle(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return what a node sends in a second while nothing changes."""
    probes = _probes(config, network, nodes, sealed).times(1 / config.probe_period)
    return probes + _suspicions(config, network, nodes, sealed)


def stray_datagrams(config: Config, network: Network, nodes: int) -> float:
    """Return how many datagrams a node receives in a second, without direct pings: rumours and requests.

    The pings of all relays for one probe arrive at the same time, and count as one.
    """
    unanswered = network.unanswered(config) / config.probe_period
    requests = unanswered * (1 + min(config.indirect_probes, nodes - 2))
    return requests + _suspicions(config, network, nodes, sealed=False).datagrams


def false_suspicions(config: Config, network: Network, nodes: int) -> float:
    """Return how often a healthy node is suspected in an hour."""
    return 3600 / config.probe_period * network.false_probe(config, nodes)


def change(config: Config, network: Network, nodes: int, sealed: bool, converged: Convergence) -> Rate:
    """Return what a node sends on average for one change of a group, which converges at `converged`."""
    rumours = float(min(config.fanout, nodes - 1))
    if has_trees(nodes, config):
        # Along the tree. A node that received the rumour at random first also sends it to its parent.
        rumours = (nodes - 1) / nodes + BESIDE_TREES * (1 + (0 if nodes <= 1 + BRANCHES else DUPLICATE_SHARE))
    # Up and down the tree, without those messages that fit into a datagram with the rumour.
    pushes = 2 * (nodes - 1) / nodes - rumours / (nodes - 1)
    # Nodes that wait too long ask others and get an answer, also if nothing was lost.
    above = ceil((nodes - 1) / BRANCHES) / nodes
    asks = network.loss
    for share, patience, asked, done in (
        (above, IMPATIENCE, ASKED, converged.root),
        (1.0, 1.0, 1, converged.any_node),
    ):
        waits = retry_times(config, patience)
        asks += share * asked * sum(1 - done.at(at + CHILD_HOPS * network.hop) for at in waits)
    asks *= 1 + network.arrives
    entry = SettlingSection(_FULL, [Entry("workers", 300, _FULL, bytes((nodes + 7) // 8))])
    empty = _sent((), sealed).bytes
    # A rumour that has converged is not sent any more on the way down.
    transmissions = min(rumours + 1.0, retransmit_limit(config.retransmit_multiplier, nodes))
    return Rate(
        rumours + pushes + asks,
        (rumours + pushes + asks) * empty
        + (2 * (nodes - 1) / nodes + asks) * (_sent([entry], sealed).bytes - empty)
        + transmissions * (_sent([_JOINED], sealed).bytes - empty),
    )


def _probes(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return what a node sends in one period: a ping, an ack, and requests to relays if an ack is missing."""
    arrives = network.arrives
    asked = network.unanswered(config) * min(config.indirect_probes, nodes - 2)
    pings, acks = 1 + asked * arrives, arrives + asked * (arrives**2 + arrives**3)
    return (
        _sent([_PING], sealed, pings)
        + _sent([_ACK], sealed, acks)
        + _sent([PingReq(2**31, _A)], sealed, asked)
        + _sent([Nack(2**31)], sealed, asked * arrives * (1 - arrives**2))
    )


def _suspicions(config: Config, network: Network, nodes: int, sealed: bool) -> Rate:
    """Return what a node sends in a second for false suspicions and refutations, within its budgets."""
    rate = nodes * false_suspicions(config, network, nodes) / 3600
    fanout = min(config.fanout, nodes - 1)
    transmissions = retransmit_limit(config.retransmit_multiplier, nodes)
    busy = max(0.0, transmissions / fanout - 1) * config.gossip_interval
    rounds = (1 - exp(-rate * busy)) / config.gossip_interval
    # Suspicions and refutations are sent at once, as long as the budget for them lasts.
    at_once = 2 * rate / (1 + rate * config.gossip_interval)
    datagrams = fanout * (rounds + at_once)
    empty = _sent((), sealed)
    items = _sent([_ACCUSED, _REFUTED], sealed).bytes - empty.bytes
    return Rate(datagrams, datagrams * empty.bytes + min(rate * transmissions * items, datagrams * ROOM))
