"""Disables a mechanism by replacing one function with a stub, so that the library needs no switch for it.

A stub that has no effect would make a mechanism look useless, so each way in which that can happen is an
error: a compiled caller, a renamed function, and one that the scenario never calls.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pkgutil import resolve_name
from typing import Any
from unittest import mock

from gossipgroups.protocol import node
from sims.experiments.experiment import Unsupported

FIX = "update sims/experiments/ablation/mechanisms.py"


def do_nothing(*_: object, **__: object) -> None:
    """Stand in for a function without a result."""


def returning(value: object) -> Callable[..., object]:
    """Return a stub that ignores its arguments."""
    return lambda *_, **__: value


def check_interpreted() -> None:
    """Raise `Unsupported` if the protocol is compiled, because mypyc binds method calls at build time."""
    if not node.__file__.endswith(".py"):
        raise Unsupported(
            f"cannot disable mechanisms in the compiled protocol ({node.__file__}); "
            "run the ablation experiment in a checkout without *.so files"
        )


def find_target(target: str) -> tuple[object, str]:
    """Return the owner and name of a dotted path below `gossipgroups`. Raises `LookupError`."""
    path, _, name = target.rpartition(".")
    try:
        owner = resolve_name(f"gossipgroups.{path}")
        function = inspect.getattr_static(owner, name)
    except (ImportError, AttributeError) as error:
        raise LookupError(f"cannot disable {target}: {error}; {FIX}") from error
    if not (inspect.isfunction(function) or isinstance(function, property)):
        raise LookupError(f"cannot disable {target}: it is not a function, method or property; {FIX}")
    return owner, name


@contextmanager
def replaced(target: str, stub: Callable[..., object]) -> Iterator[None]:
    """Replace a function in the whole process. The stub receives the original, followed by its arguments.

    Raises `LookupError` if the function is missing or is never called.
    """
    check_interpreted()
    owner, name = find_target(target)
    original = getattr(owner, name)
    was_called = False

    def function(*args: Any, **kwargs: Any) -> object:
        nonlocal was_called
        was_called = True
        return stub(original, *args, **kwargs)

    with mock.patch.object(owner, name, property(function) if isinstance(original, property) else function):
        yield
    if not was_called:
        raise LookupError(f"disabling {target} had no effect, because the scenario never calls it; {FIX}")
