"""Frameworks that build tools or routes from a function read its annotations at run time."""

import inspect
import typing
from importlib import import_module

import pytest


def public_functions(module):
    for name in module.__all__:
        value = getattr(module, name)
        members = (
            [value]
            if not inspect.isclass(value)
            else [getattr(v, "fget", v) for _, v in inspect.getmembers(value)]
        )
        for member in filter(inspect.isfunction, members):
            is_public = member.__name__ == "__init__" or not member.__name__.startswith("_")
            if is_public and member.__module__.startswith("gossipgroups"):
                yield member


@pytest.mark.parametrize("package", ["", ".calling", ".plan", ".testing", ".tooz", ".web"])
def test_annotations_of_public_functions_can_be_evaluated(package):
    hints = list(map(typing.get_type_hints, public_functions(import_module(f"gossipgroups{package}"))))
    assert any(hints)
