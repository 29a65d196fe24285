"""Inspects the application's callbacks, handlers and jobs, and what they return or raise."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeGuard

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.logs import logger


def check_signature(function: Callable[..., object], what: str, *arguments: str) -> None:
    """Raise `InvalidValue` unless a handler or job takes these arguments, before it can fail in use."""
    expected = " and ".join(", ".join(arguments).rsplit(", ", 1)) or "no arguments"
    if not callable(function):
        raise InvalidValue(
            f"{what} {shortened(function)} is not callable; pass a function that takes {expected}"
        )
    try:
        # A decorator may supply some arguments of the function that it wraps.
        signature = inspect.signature(function, follow_wrapped=False)
    except (TypeError, ValueError):  # many extension functions have no signature
        return
    try:
        signature.bind(*arguments)
    except TypeError as error:
        raise InvalidValue(
            f"{what} {shortened(function)} has the wrong parameters ({error}); it must take {expected}"
        ) from None


def warn_of_wrong_parameters(callback: Callable[..., object]) -> None:
    """Warn unless a callback takes an event. An error would keep released programs from starting."""
    if inspect.isgeneratorfunction(callback) or inspect.isasyncgenfunction(callback):
        logger.warning("callback %(callback)s will never run; remove its 'yield'", callback=name_of(callback))
    try:
        check_signature(callback, "callback", "the event")
    except InvalidValue as error:
        logger.warning("%(error)s", error=error, callback=name_of(callback))


def name_of(function: object) -> str:
    """Return a function's name for log messages, without calling the application's `__repr__`."""
    if isinstance(function, partial):
        return name_of(function.func)
    return str(getattr(function, "__qualname__", type(function).__qualname__))


def needs_event_loop(result: object) -> TypeGuard[Coroutine[Any, Any, Any]]:
    """Return whether a result does nothing until it is awaited, unlike a task or a `Request`."""
    return isinstance(result, Coroutine) and not hasattr(result, "done")


def is_exception(error: BaseException) -> bool:
    """Return whether an error is a failure, rather than a cancellation or an exit."""
    return isinstance(error, Exception)
