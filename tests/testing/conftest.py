"""Lets tests marked `asyncio` run under pytest-asyncio, although `trio_mode` claims every async test."""

import pytest


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    for item in items:
        if item.get_closest_marker("asyncio"):
            item.own_markers[:] = [marker for marker in item.own_markers if marker.name != "trio"]
