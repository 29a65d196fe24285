"""Walks a node's object graph to measure its collections and its total size.

Each object counts once, under its shortest path. Registers do not count as collections. Objects that the node
does not own, such as its config, RNG, functions and classes, are excluded.
"""

from __future__ import annotations

import random
import sys
from collections import deque
from collections.abc import Iterator
from enum import Enum
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any

from gossipgroups.config import Config
from gossipgroups.protocol.node import Node

TABLES = (dict, set, frozenset, list, deque)
FOREIGN = (Config, random.Random, FunctionType, BuiltinFunctionType, MethodType, ModuleType, type, Enum)
PACKAGE = "gossipgroups."


def tables_of(node: Node) -> dict[str, float]:
    """Return the length of each collection in a node. Nested collections are summed under `[]`."""
    counts: dict[str, float] = {}
    for path, found in _walk(node):
        if isinstance(found, TABLES):
            counts[path] = counts.get(path, 0) + len(found)
    return counts


def bytes_of(node: Node) -> int:
    """Return a node's size in bytes, including any registers that it shares with other nodes."""
    return sum(sys.getsizeof(found) for _, found in _walk(node))


def _walk(node: Node) -> Iterator[tuple[str, Any]]:
    """Yield each object that the node owns once, breadth first."""
    seen = {id(node)}
    waiting: deque[tuple[str, Any]] = deque([("", node)])
    while waiting:
        path, found = waiting.popleft()
        yield path, found
        for name, part in parts_of(found):
            if id(part) not in seen and not isinstance(part, FOREIGN):
                seen.add(id(part))
                inner = f"{path}.{name}" if path and name != "[]" else path + name
                waiting.append((inner, part))


def parts_of(found: Any) -> Iterator[tuple[str, Any]]:
    """Yield the attributes of a library object by name, and the items of a collection under `[]`."""
    if isinstance(found, dict):
        for key, value in found.items():
            yield "[]", key
            yield "[]", value
    elif isinstance(found, (*TABLES, tuple)):
        for each in found:
            yield "[]", each
    if type(found).__module__.startswith(PACKAGE):
        for name in _attributes(found):
            if hasattr(found, name):
                yield name, getattr(found, name)


def _attributes(found: Any) -> Iterator[str]:
    yield from vars(found) if hasattr(found, "__dict__") else ()
    for kind in type(found).__mro__:
        slots = kind.__dict__.get("__slots__", ())
        yield from (slots,) if isinstance(slots, str) else slots
