"""The tests are skipped if a package is missing, unless GOSSIPGROUPS_SDKS=required."""

import os
from importlib.util import find_spec

import pytest

from tests.sdks.fleet import Fleet

PACKAGES = (
    "a2a",
    "flask",
    "grpc",
    "gunicorn",
    "h2",
    "httpx2",
    "httpx_aiohttp",
    "hypercorn",
    "mcp",
    "openai",
    "opentelemetry",
    "websockets",
)


@pytest.fixture(scope="session")
def sdks():
    if missing := [package for package in PACKAGES if find_spec(package) is None]:
        report = pytest.fail if os.environ.get("GOSSIPGROUPS_SDKS") == "required" else pytest.skip
        report(f"needs the packages of `tox -e sdks`, but lacks {', '.join(missing)}")


@pytest.fixture
def fleet(sdks, lab, tmp_path):
    """Three members, which are serving every client."""
    with Fleet(lab, tmp_path) as fleet:
        fleet.start()
        yield fleet
