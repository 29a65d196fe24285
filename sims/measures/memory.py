"""Measures a node's memory as the size of all reachable objects, excluding code.

Objects that nodes share are counted once for each node, as if each ran in a separate process.
"""

import gc
import sys
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

CODE = (type, ModuleType, FunctionType, BuiltinFunctionType)
"""Types whose instances exist independently of any node."""


def held_bytes(node: object) -> int:
    """Return the total size in bytes of the objects reachable from a node, or from a part of one."""
    seen: set[int] = set()
    waiting: list[Any] = [node]
    total = 0
    while waiting:
        obj = waiting.pop()
        if id(obj) in seen or isinstance(obj, CODE):
            continue
        seen.add(id(obj))
        total += sys.getsizeof(obj)
        waiting += gc.get_referents(obj)
    return total
