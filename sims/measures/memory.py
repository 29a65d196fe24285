"""Measures a node's memory as the size of all reachable objects, excluding code.

Objects that nodes share are counted once for each node, as if each ran in a separate process.
"""

from __future__ import annotations

import gc
import sys
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from gossipgroups.protocol.node import Node

CODE = (type, ModuleType, FunctionType, BuiltinFunctionType)
"""Types whose instances exist independently of any node."""


def held_bytes(node: Node) -> int:
    """Return the total size in bytes of the objects reachable from a node."""
    seen: set[int] = set()
    waiting: list[Any] = [node]
    total = 0
    while waiting:
        each = waiting.pop()
        if id(each) in seen or isinstance(each, CODE):
            continue
        seen.add(id(each))
        total += sys.getsizeof(each)
        waiting += gc.get_referents(each)
    return total
