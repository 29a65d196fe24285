"""Tells apart the functions of jobs that have no key, or whose cluster has no name."""

import linecache
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import PurePath
from types import CodeType, FunctionType, MethodType
from typing import Any

from gossipgroups.introspection import name_of
from gossipgroups.jobs.rules.clashes import make_fingerprint, without_position
from gossipgroups.jobs.runtime.calls import Identity


def identify(function: Callable[..., Any], keys: object) -> Identity:
    """Describe a job's function, and its `KeySet` if it has one."""
    parts = (keys, *_parts_of(function))
    while issubclass(type(function), partial):
        function = function.func  # type: ignore[attr-defined]
    return Identity(name_of(function), _fingerprint_of(function), parts)


def identify_program(function: Callable[..., Any]) -> Identity:
    """Describe a job's function just enough to tell that another program has chosen the same key."""
    identity = identify(function, None)
    return Identity(identity.name, without_position(identity.fingerprint), ())


def _parts_of(function: Any) -> Iterator[object]:
    """Yield a callable's code and the values that are bound to it."""
    if issubclass(type(function), partial):
        yield from _parts_of(function.func)
        yield from function.args
        for name in sorted(function.keywords):
            yield from (name, function.keywords[name])
    elif type(function) is MethodType:
        yield from (function.__func__, function.__self__)
    elif type(function) is FunctionType:
        yield function.__code__
        yield from function.__defaults__ or ()
        yield from (function.__kwdefaults__ or {}).values()
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # the variable has no value yet
                yield cell.cell_contents
    else:
        yield function


def _fingerprint_of(function: Any) -> bytes:
    """Use only what all replicas and revisions of a program share: no paths, arguments or bytecode."""
    definition, name = function, name_of(function)
    if type(function) is MethodType:  # several classes may inherit one method
        owner = function.__self__
        definition = owner if issubclass(type(owner), type) else type(owner)
        name = f"{name_of(definition)}.{name.rpartition('.')[2]}"
    package, _, module = _module_of(definition).rpartition(".")
    name = f"{module}:{name}"
    if type(function) is FunctionType and function.__code__.co_name == "<lambda>":
        return make_fingerprint(name, package, *_locate(function.__code__))
    return make_fingerprint(name, package)


def _module_of(definition: Any) -> str:
    """Return the name under which a definition's module would be imported, even if it is the main one."""
    with suppress(Exception):  # a proxy may raise anything, and an interactive session has no file
        name = definition.__module__
        if name in ("__main__", "__mp_main__"):
            main = sys.modules[name]
            name = PurePath(main.__file__ or "").stem if main.__spec__ is None else main.__spec__.name
        if type(name) is str:
            return name
    return "__main__"


def _locate(code: CodeType) -> tuple[str, str]:
    """Return the revision of a lambda's source, or nothing if that is missing, and its position there."""
    source = "".join(linecache.getlines(code.co_filename))
    # Compilers differ in the columns that they record, and `-X no_debug_ranges` omits them.
    columns = [column for _, _, column, _ in code.co_positions() if column]
    revision = f"{sys.version_info[:3]} {bool(columns)} {source}" if source else ""
    return revision, f"{code.co_firstlineno}:{max(columns, default=0)}"
