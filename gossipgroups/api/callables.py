"""Checks the application's callbacks, handlers and jobs, and what they return or raise."""

import inspect
import sys
from collections.abc import Callable, Coroutine
from functools import partial
from types import FunctionType
from typing import Any, TypeGuard

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.introspection import inspect_callable, name_of


def check_signature(function: Callable[..., object], what: str, *arguments: str) -> None:
    """Raise `InvalidValue` unless a handler or job takes these arguments, before it can fail in use."""
    expected = " and ".join(", ".join(arguments).rsplit(", ", 1)) or "no arguments"
    if not callable(function):
        raise InvalidValue(
            f"{what} {shortened(function)} is not callable; pass a function that takes {expected}"
        )
    info = inspect_callable(function)
    if mismatch := info.mismatch(*arguments):
        raise InvalidValue(
            f"{what} {info.name} has the wrong parameters ({mismatch}); it must take {expected}"
        )


def require_sync(function: Callable[..., object], what: str, advice: str) -> None:
    """Raise `InvalidValue` if a function is async."""
    if (info := inspect_callable(function)).is_async:
        raise InvalidValue(f"{what} {info.name} is async; {advice}")


def require_async(function: Callable[..., object], what: str, advice: str) -> None:
    """Raise `InvalidValue` for a plain function, where its first call may be days away.

    A lambda cannot be async, so it is trusted to return something to await.
    """
    name, forms = name_of(function), (function, inspect.unwrap(function), type(function).__call__)
    if not (name.endswith("<lambda>") or any(map(inspect.iscoroutinefunction, forms))):
        raise InvalidValue(f"{what} {name} is not async; {advice}")


def check_callback(callback: Callable[..., object]) -> None:
    """Raise `InvalidValue` unless a call with an event would run this callback."""
    check_signature(callback, "callback", "an event")
    if (info := inspect_callable(callback)).is_generator:
        raise InvalidValue(f"callback {info.name} would never run; remove its 'yield'")


def is_unstarted(result: object) -> bool:
    """Return whether a result may do nothing until it is awaited, unlike a task or a `Request`."""
    has_done_method = callable(getattr(result, "done", None))
    return inspect.isawaitable(result) and not has_done_method and not _is_anyio_task(result)


def _is_anyio_task(result: object) -> bool:
    """Return whether a result is a task handle of anyio 4.14 or later, which has no method `done`.

    Its method `cancel` proves nothing: an awaitable that has one but starts lazily would silently never run.
    """
    handle_class = getattr(sys.modules.get("anyio"), "TaskHandle", None)
    return isinstance(handle_class, type) and isinstance(result, handle_class)


def needs_event_loop(result: object) -> TypeGuard[Coroutine[Any, Any, Any]]:
    """Return whether a result is certainly useless in a thread. Other awaitables may run by themselves."""
    return isinstance(result, Coroutine) and is_unstarted(result)


def is_exception(error: BaseException) -> bool:
    """Return whether an error is a failure, rather than a cancellation or an exit."""
    return isinstance(error, Exception)


def is_same_callback(first: object, second: object) -> bool:
    """Return whether two callbacks are the same object or method, or differ in neither code nor captures."""
    if isinstance(first, partial) and isinstance(second, partial):
        has_same_arguments = _ids(first.args, first.keywords) == _ids(second.args, second.keywords)
        return has_same_arguments and is_same_callback(first.func, second.func)
    if isinstance(first, FunctionType) and isinstance(second, FunctionType):
        return first.__code__ is second.__code__ and _captured_ids(first) == _captured_ids(second)
    # Each access creates a new bound method. Other equal objects, such as two empty lists, may yet differ.
    return first is second or (inspect.isroutine(first) and first == second)


def _captured_ids(function: FunctionType) -> dict[object, int]:
    captured = dict(function.__kwdefaults__ or {})
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        try:
            captured[name] = cell.cell_contents
        except ValueError:  # the variable has no value yet
            captured[name] = cell
    return _ids(function.__defaults__ or (), captured)


def _ids(positional: tuple[object, ...], named: dict[str, object]) -> dict[object, int]:
    """Identity decides, because two empty lists are equal, although they collect different events."""
    return {key: id(value) for key, value in (*enumerate(positional), *named.items())}
