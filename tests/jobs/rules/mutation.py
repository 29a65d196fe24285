"""Removes a rule from the library for one test, to show that a property depends on it."""

import inspect
from textwrap import dedent


def mutated_source(method, old, new):
    """Return a method's source with a fragment replaced. Fails if an edit has removed the fragment."""
    source = dedent(inspect.getsource(method))
    assert source.count(old) == 1, f"{method.__qualname__} must contain {old!r} once; update this mutation"
    return source.replace(old, new)


def mutate(monkeypatch, method, old, new):
    """Replace a fragment of a method's source. `tests/test_mutations.py` checks in CI that it still can."""
    module, defined = inspect.getmodule(method), {}
    exec(mutated_source(method, old, new), vars(module), defined)  # noqa: S102
    *owner, name = method.__qualname__.split(".")
    if owner:
        monkeypatch.setattr(getattr(module, owner[0]), name, defined[name])
    else:  # other modules may have imported the function
        monkeypatch.setattr(method, "__code__", defined[name].__code__)
