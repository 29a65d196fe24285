import logging

import pytest


@pytest.fixture(autouse=True)
def _quiet(caplog):
    """Every fault logs warnings, whose formatting would take most of the time."""
    caplog.set_level(logging.CRITICAL, "gossipgroups")
