"""Checks that the tables and queues of a node stay within their limits.

`LIMITS` lists everything that may grow. A limit is a constant, or follows from the number of registers that
the node holds. The bytes in a receive buffer and in a datagram are checked here too. `budgets.py` checks how
much a node sends in a time.
"""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.protocol.anti_entropy import REQUESTS
from gossipgroups.protocol.contacts import CATCH_UP, PENDING
from gossipgroups.protocol.convergence.exchange import FAREWELLS
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.swim.relays import RELAYS
from sims.engine import Process
from sims.invariants.broken import Broken

Measure = Callable[[Node], float]


def _registers(node: Node) -> int:
    return len(node.state.replica.by_hash)


def _nodes(node: Node) -> int:
    return len(node.state.replica.nodes)


def _accusers(node: Node) -> int:
    return sum(len(each.accusers) for each in node._detector.suspicions.values())


def _presences(node: Node) -> int:
    return sum(map(len, node.state.replica.presences.values()))


def _probes(node: Node, purpose: Purpose) -> int:
    return sum(1 for each in node._prober._probes.values() if each.purpose is purpose)


def _overlapping(node: Node) -> int:
    """How many probes of one target may run at once. A slow probe lasts for several periods."""
    return 2 + node.config.awareness_limit


LIMITS: dict[str, tuple[Measure, Measure]] = {
    # One for each key, as a newer register replaces the older one.
    "rumours": (lambda node: len(node._rumours), lambda node: _registers(node) + _accusers(node)),
    "tombstones": (lambda node: len(node.state.tombstones), _registers),
    "relays": (lambda node: len(node._prober.relays), lambda node: RELAYS),
    "probes of the round": (
        lambda node: _probes(node, Purpose.ROUND),
        lambda node: _overlapping(node) * max(1, _nodes(node)),
    ),
    "probes of challenges": (
        lambda node: _probes(node, Purpose.CHALLENGE),
        lambda node: _overlapping(node) * max(1, _nodes(node)),
    ),
    "probes of doubts": (lambda node: _probes(node, Purpose.DOUBT), _nodes),
    "doubts": (lambda node: len(node._detector._doubts), _nodes),
    "suspicions": (
        lambda node: len(node._detector.suspicions),
        lambda node: sum(each.status is Status.SUSPECT for each in node.state.replica.nodes.values()),
    ),
    "accusers": (_accusers, lambda node: len(node._detector.suspicions) * max(1, _nodes(node))),
    "awareness": (lambda node: node._prober.awareness.score, lambda node: node.config.awareness_limit),
    "farewells": (lambda node: len(node._settler._farewells), lambda node: FAREWELLS),
    "contacts": (lambda node: len(node._contacts._pending), lambda node: PENDING),
    "catch-ups": (lambda node: node._contacts._catch_ups, lambda node: CATCH_UP + 1),
    "requests for repair": (lambda node: len(node._reconciler._requests), lambda node: REQUESTS),
    "scopes": (
        lambda node: len(node._convergence._scopes),
        lambda node: len(node.state.replica.groups.keys() | node.state.replica.presences.keys()) + 2,
    ),
    "open scopes": (
        lambda node: len(node._convergence.open),
        lambda node: len(node._convergence._scopes),
    ),
    # The registers of these members may be forgotten before events tell of them.
    "members shown and not told": (
        lambda node: sum(map(len, node._reports._shown.values())),
        lambda node: _presences(node) + sum(map(len, node._reports._touched.values())),
    ),
    "members told and not shown": (
        lambda node: sum(map(len, node._reports._hidden.values())),
        lambda node: sum(map(len, node._reports._reported.values())),
    ),
}
"""What may grow, how much of it a node has, and how much it may have."""


def check_limits(process: Process, started: int) -> None:
    """Check the limits of a process. `started` is the number of nodes that have ever run."""
    node = process.node
    for what, (has, may_have) in LIMITS.items():
        if has(node) > may_have(node):
            raise Broken("limit", f"{process.name} has {has(node)} {what}: at most {may_have(node)}")
    if _nodes(node) > started:
        raise Broken("limit", f"{process.name} holds {_nodes(node)} nodes of {started} that ever ran")
    # A converged view keeps its bitmap of holders, also when one of these nodes is forgotten.
    bits = max(each.bits.bit_length() for each in node._convergence._scopes.values())
    if bits > started:
        raise Broken("limit", f"{process.name} has {bits} bits for {started} nodes that ever ran")
    waiting = process.inbox_bytes
    if waiting > process.buffer_bytes:
        raise Broken("limit", f"{process.name}: {waiting} bytes wait in {process.buffer_bytes} of its socket")


def check_datagram(process: Process, datagram: bytes) -> None:
    """Check the size of a datagram."""
    if len(datagram) > DATAGRAM_BYTES:
        raise Broken("limit", f"{process.name} sent {len(datagram)} bytes: at most {DATAGRAM_BYTES}")
