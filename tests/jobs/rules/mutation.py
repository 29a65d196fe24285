"""Removes a rule from the library for one test, to show that a property depends on it."""

import inspect
from textwrap import dedent


def mutate(monkeypatch, method, old, new):
    """Replace a fragment of a method's source. Fails if an edit has removed the fragment."""
    source, module = dedent(inspect.getsource(method)), inspect.getmodule(method)
    assert source.count(old) == 1, f"{method.__qualname__} must contain {old!r} once; update this mutation"
    defined = {}
    exec(source.replace(old, new), vars(module), defined)  # noqa: S102
    *owner, name = method.__qualname__.split(".")
    if owner:
        monkeypatch.setattr(getattr(module, owner[0]), name, defined[name])
    else:  # other modules may have imported the function
        monkeypatch.setattr(method, "__code__", defined[name].__code__)
