"""Prerequisites of the tests that run real servers, which `tox -e servers` must not skip."""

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
