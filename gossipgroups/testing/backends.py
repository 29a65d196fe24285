"""Infers whether a program needs trio, asyncio or threads."""

import inspect
from contextlib import suppress
from functools import partial
from types import FunctionType, MethodType
from typing import Any, Literal

_TRIO_NAMES = {"trio", "open_coordinator", "run_asyncio", "run_threads"}
_LOOP_NAMES = {
    "sleep",
    "Event",
    "Future",
    "Queue",
    "TaskGroup",
    "create_task",
    "gather",
    "timeout",
    "wait_for",
}
"""Uses of asyncio that need its event loop. A trio program may use others, such as `iscoroutine`."""


def infer_backend(program: Any) -> Literal["trio", "asyncio", "threads"]:
    """Read the names that a program and the functions that it calls use.

    When in doubt, this is "trio", which was the default of released versions. Imports alone prove nothing,
    because one test module may have programs of each kind.
    """
    functions = functions_used_by(program)
    used = [function.__code__.co_names for function in functions]
    names = set().union(*used)
    uses_loop = any("asyncio" in each and not _LOOP_NAMES.isdisjoint(each) for each in used)
    if not ("get_coordinator" in names or uses_loop) or names & _TRIO_NAMES:
        return "trio"
    return "asyncio" if any(map(inspect.iscoroutinefunction, functions)) else "threads"


def functions_used_by(root: Any) -> set[FunctionType]:
    """Return a function and those that it refers to, directly or not, except the library's."""
    pending = [root]
    seen: set[FunctionType] = set()
    while pending:
        function = pending.pop()
        kind = type(function)  # `isinstance` would evaluate a lazy proxy, and mistake a mock for its spec
        if issubclass(kind, partial):
            pending.append(function.func)
        elif kind is MethodType:
            pending.append(function.__func__)
        elif kind is FunctionType and function not in seen and not _is_ours(function):
            seen.add(function)
            pending += map(function.__globals__.get, function.__code__.co_names)
            with suppress(ValueError):  # a variable has no value yet
                pending += [cell.cell_contents for cell in function.__closure__ or ()]
    return seen


def _is_ours(function: object) -> bool:
    """Return whether a function is the library's, which mention every backend."""
    return str(function.__module__).partition(".")[0] == "gossipgroups"
