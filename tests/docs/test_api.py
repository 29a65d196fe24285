"""The docstrings describe the whole public API.

`test_samples.py` checks that the generated pages are current, and `test_pages.py` runs their examples.
"""

import inspect
import re
from annotationlib import Format
from dataclasses import fields
from typing import get_args

import pytest

import gossipgroups
from gossipgroups import BlockingCoordinator, Coordinator, MemberLeftGroup, calling, testing, web
from gossipgroups.events import Reason
from gossipgroups.settings.url import GossipUrl
from tests.docs.reference.entries import gaps_of
from tests.docs.reference.outline import PAGES
from tests.docs.reference.pages import entries_of


def test_outline_has_every_public_name():
    listed = {path for page in PAGES for task in page.tasks for path in page.paths(task)}
    modules = (gossipgroups, calling, testing, web)
    assert {f"{module.__name__}.{name}" for module in modules for name in module.__all__} - listed == set()


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.file)
def test_every_argument_and_attribute_is_described(page):
    assert [gap for entry in entries_of(page) for gap in gaps_of(entry)] == []


def names_in(documented):
    """Return the words that a docstring has in backticks."""
    return set(re.findall(r"\w+", " ".join(re.findall(r"`([^`]+)`", documented.__doc__))))


def test_leave_reasons_are_described():
    assert set(get_args(Reason)) - names_in(MemberLeftGroup) == set()


def test_url_options_are_described():
    not_options = {"seeds", "cluster", "overrides", "options", "stated", "redacted"}
    options = {field.name for field in fields(GossipUrl)} - not_options
    assert options - names_in(gossipgroups.get_coordinator) == set()


def test_stats_keys_are_described():
    assert set(gossipgroups.get_coordinator("gossip://", "a").stats()) - names_in(Coordinator.stats) == set()


def members_of(cls):
    return {name for name in dir(cls) if not name.startswith("_")}


def signature_of(function):
    """Return the signature without the parameters' annotations."""
    found = inspect.signature(function, annotation_format=Format.STRING)
    return found.replace(
        parameters=[each.replace(annotation=each.empty) for each in found.parameters.values()]
    )


def test_blocking_signatures_mirror_trio_signatures():
    """The reference shows the blocking signatures. Its section on trio relies on this rule for the others."""
    assert members_of(Coordinator) <= members_of(BlockingCoordinator)
    for name in members_of(Coordinator) - {"events"}:
        method = getattr(Coordinator, name)
        if not inspect.isfunction(method):
            continue
        expected = signature_of(method)
        if inspect.iscoroutinefunction(method) or name.startswith("get_"):
            expected = expected.replace(return_annotation=f"Request[{expected.return_annotation}]")
        arguments = [argument for argument in expected.parameters.values() if argument.name != "wait"]
        expected = expected.replace(parameters=arguments)
        assert signature_of(getattr(BlockingCoordinator, name)) == expected, name
