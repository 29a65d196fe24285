"""Inspects the application's functions without failing, and without showing their data.

A callable may be a mock, a lazy proxy or a method of an object that holds passwords. Reading any attribute
can run the application's code, and its `repr` must not reach a log.
"""

import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any


@dataclass(slots=True)
class CallableInfo:
    """What could be found out about a callable. In doubt, it is a plain function that takes anything."""

    name: str
    is_async: bool = False
    is_generator: bool = False
    signature: inspect.Signature | None = None

    def mismatch(self, *arguments: object) -> str | None:
        """Return why the callable cannot take these arguments, or `None` if it may."""
        try:
            if self.signature is not None:
                self.signature.bind(*arguments)
        except TypeError as error:
            return str(error)
        return None


def inspect_callable(function: Callable[..., object], *, follow_wrapped: bool = False) -> CallableInfo:
    """Describe a callable. By default it is not unwrapped, because a decorator may supply some arguments."""
    info = CallableInfo(name_of(function))
    with suppress(Exception):
        # `inspect` would misread the flags of a mock that has a function as its spec.
        flags = getattr(getattr(_without_partials(function), "__code__", None), "co_flags", 0)
        if isinstance(flags, int):
            info.is_async = inspect.iscoroutinefunction(function)
            has_yield = inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
            # With `types.coroutine`, the result is awaitable.
            info.is_generator = has_yield and not flags & inspect.CO_ITERABLE_COROUTINE
    with suppress(Exception):  # many extension functions have no signature
        # Annotations may use names that exist only for type checkers, so they must not be evaluated.
        info.signature = inspect.signature(
            function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING
        )
    return info


def name_of(function: Any) -> str:
    """Return the qualified name of a function, or else that of the object's class."""
    function = _without_partials(function)
    with suppress(Exception):
        if isinstance(name := function.__qualname__, str):
            return name
    return type(function).__qualname__


def _without_partials(function: Any) -> Any:
    while issubclass(type(function), partial):  # `isinstance` would trust a proxy's `__class__`
        function = function.func
    return function
