"""Infers whether a program needs trio, asyncio or threads."""

from __future__ import annotations

import inspect
from contextlib import suppress
from functools import partial
from typing import Literal

_TRIO_NAMES = {"trio", "open_coordinator", "run_asyncio", "run_threads"}


def infer_backend(program: object) -> Literal["trio", "asyncio", "threads"]:
    """Read the names that a program and the functions that it calls use.

    When in doubt, this is "trio", which was the default of released versions. Imports alone prove nothing,
    because one test module may have programs of each kind.
    """
    names: set[str] = set()
    pending, seen = [program], set()
    while pending:
        function = pending.pop()
        if isinstance(function, partial):
            pending.append(function.func)
        elif inspect.isfunction(function) and function not in seen:
            seen.add(function)
            names.update(used := function.__code__.co_names)
            pending += [function.__globals__.get(name) for name in used if name != "get_coordinator"]
            with suppress(ValueError):  # a variable has no value yet
                pending += [cell.cell_contents for cell in function.__closure__ or ()]
    if not names & {"get_coordinator", "asyncio"} or names & _TRIO_NAMES:
        return "trio"
    return "asyncio" if any(map(inspect.iscoroutinefunction, seen)) else "threads"
