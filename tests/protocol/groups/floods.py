"""Floods of registers, for the tests of size limits."""

from collections.abc import Iterable

from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import Register
from tests.support.nodes import Wire


def flood(node: Node, incoming: Iterable[Register], wire: Wire) -> None:
    """Merge registers directly, bypassing the API's limit checks."""
    for register in incoming:
        node._merge(register, wire.now)
    wire.turn(node)
