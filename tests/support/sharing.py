"""Finds the mutable objects that two object graphs have in common.

The walk follows the references that the garbage collector sees, so it also enters bound methods, partials,
default factories and generators. It stops at modules, classes and the globals of functions, which belong to
the program and not to either graph.
"""

import gc
import weakref
from collections import deque
from enum import Enum
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType, NoneType

ATOMS = (NoneType, int, float, str, bytes, range, Enum, CodeType, ModuleType, type)
"""Types whose instances hold no state of a graph."""
FIXED_HOLDERS = (tuple, frozenset, FunctionType, MethodType, BuiltinFunctionType, weakref.ref)
"""Types whose instances do not change, but may refer to objects that do."""


def shared_objects(original, copy):
    """Return the path from `copy` to each shared mutable object, and the object, but not its contents."""
    in_original = {id(obj): obj for obj, _ in _walk(original, stops_at=lambda obj: False)}

    def is_shared(obj):
        return id(obj) in in_original and not isinstance(obj, FIXED_HOLDERS)

    return [(_format(path), obj) for obj, path in _walk(copy, stops_at=is_shared) if is_shared(obj)]


def _walk(root, stops_at):
    """Yield each reachable object once, with the objects on a shortest path from the root to it."""
    seen = {id(root): root}  # holding the objects prevents the reuse of their ids
    waiting = deque([(root, (root,))])
    while waiting:
        obj, path = waiting.popleft()
        yield obj, path
        if stops_at(obj):
            continue
        for part in _referents(obj):
            if id(part) not in seen and not isinstance(part, ATOMS):
                seen[id(part)] = part
                waiting.append((part, (*path, part)))


def _referents(obj):
    if isinstance(obj, FunctionType):
        keyword_defaults = obj.__kwdefaults__ or {}
        return [obj.__closure__, obj.__defaults__, *keyword_defaults.values(), *vars(obj).values()]
    if isinstance(obj, weakref.ref):
        return [weakref.ref.__call__(obj), *gc.get_referents(obj)]  # `WeakMethod` overrides the call
    return gc.get_referents(obj)


def _format(path):
    """Name each object on a path by its key, if a dict holds it, or else by its own name or type."""
    names = []
    for holder, obj in zip((None, *path), path, strict=False):
        items = holder.items() if isinstance(holder, dict) else ()
        name = getattr(obj, "__qualname__", type(obj).__name__)
        names.append(next((f"{key}: {name}" for key, value in items if value is obj), name))
    return " > ".join(name for name in names if name != "dict")
