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
    for path, obj in _walk(node):
        if isinstance(obj, TABLES):
            counts[path] = counts.get(path, 0) + len(obj)
    return counts


def bytes_of(node: Node) -> int:
    """Return a node's size in bytes, including any registers that it shares with other nodes."""
    return sum(sys.getsizeof(obj) for _, obj in _walk(node))


def _walk(node: Node) -> Iterator[tuple[str, Any]]:
    """Yield each object that the node owns once, breadth first."""
    seen = {id(node)}
    waiting: deque[tuple[str, Any]] = deque([("", node)])
    while waiting:
        path, obj = waiting.popleft()
        yield path, obj
        for name, part in parts_of(obj):
            if id(part) not in seen and not isinstance(part, FOREIGN):
                seen.add(id(part))
                inner = f"{path}.{name}" if path and name != "[]" else path + name
                waiting.append((inner, part))


def parts_of(obj: Any) -> Iterator[tuple[str, Any]]:
    """Yield the attributes of a library object by name, and the items of a collection under `[]`."""
    if isinstance(obj, dict):
        for key, value in obj.items():
            yield "[]", key
            yield "[]", value
    elif isinstance(obj, (*TABLES, tuple)):
        for item in obj:
            yield "[]", item
    if type(obj).__module__.startswith(PACKAGE):
        for name in _attributes(obj):
            if hasattr(obj, name):
                yield name, getattr(obj, name)


def _attributes(obj: Any) -> Iterator[str]:
    yield from vars(obj) if hasattr(obj, "__dict__") else ()
    for kind in type(obj).__mro__:
        slots = kind.__dict__.get("__slots__", ())
        yield from (slots,) if isinstance(slots, str) else slots
