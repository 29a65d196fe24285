"""Asks seeds whether they belong to a cluster that the starting node is not in.

The pings come from a socket and an id of their own, so that the node's join is unaffected.
"""

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import closing, suppress

import trio

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import NODE_ID_BYTES, WILDCARD_ID, Address, NodeId, Peer
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import NO_COOKIE, Ping, Proof
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, make_seal
from gossipgroups.transport.udp.binding import open_datagrams
from gossipgroups.transport.udp.interface import Datagrams

PINGS, PING_SECONDS = 3, 0.1
"""How often a seed is pinged, and the wait after each ping. Together they cover a round trip of `lan`."""


def silent_seeds(node: Node) -> list[Address]:
    """Return the seeds at whose address the node has no live peer."""
    met = {node.state.replica.nodes[node_id].address for node_id in node.state.live.ids}
    return [seed for seed in node.seeds if seed not in met]


async def find_foreign_seed(
    node: Node, bound: Address, seeds: Collection[Address], cluster: str
) -> Address | None:
    """Return a seed that is no live peer of `node`, and answers for this cluster without encryption.

    Raises `OSError` if no socket is available.
    """
    with closing(open_datagrams(bound._replace(port=0))) as datagrams:
        # Every node takes a ping to any cluster for a diagnostic probe, so correct seeds log no warning.
        listening = await _ping(datagrams, ANY_CLUSTER, seeds)
        strangers = [address for address, node_id in listening.items() if node_id not in node.state.live]
        return next(iter(await _ping(datagrams, cluster, strangers)), None)


async def _ping(datagrams: Datagrams, cluster: str, seeds: Collection[Address]) -> dict[Address, NodeId]:
    """Return the addresses and ids of the seeds that answer as nodes of this cluster."""
    me, seal = NodeId(os.urandom(NODE_ID_BYTES)), make_seal(cluster, None, os.urandom)
    outbox, answers = Outbox(me, seal), dict[Address, NodeId]()
    for number in range(PINGS):
        if len(answers) >= len(seeds):
            break
        sections = [pack_section(Proof(NO_COOKIE)), pack_section(Ping(number, 0, 0))]
        for seed in seeds:
            outbox.add_together(Peer(WILDCARD_ID, seed), sections)
        for datagram, address in outbox.drain(lambda room: [], lambda peer: b""):
            datagrams.send(datagram, address)
        await trio.sleep(PING_SECONDS)
        datagrams.refused()  # a pending error would fail the next send
        for datagram_untrusted, source in datagrams.receive():
            with suppress(BadPacket):
                header = unpack_header(seal.open(datagram_untrusted)[0])
                if header.receiver == me:  # only the ping's receiver knows this random id
                    answers[source] = header.sender
    return answers
