"""Checks that the packages and modules which a test names exist. `tox -e servers` must skip no test."""

import os
from importlib.util import find_spec

import pytest


def report_missing(what):
    report = pytest.fail if os.environ.get("GOSSIPGROUPS_SERVERS") == "required" else pytest.skip
    report(f"needs {what}")


def needs(*packages):
    for package in packages:
        if find_spec(package) is None:
            report_missing(f"the package {package}")


def existing_modules(*names):
    """Return the names of modules that a test expects not to be loaded. A stale name could never be."""
    missing = [name for name in names if find_spec(name) is None]
    assert not missing, f"{missing} do not exist, so a test of their absence cannot fail; correct the names"
    return set(names)
