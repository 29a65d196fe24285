"""Runs the page on ordinary tests as a project of its own, with the FastAPI recipe."""

import os
import shutil
import subprocess
import sys

from tests.support.manual import ROOT, blocks_of
from tests.support.waiting import LIMIT

BYSTANDER = """
from gossipgroups import get_coordinator

import pytest


@pytest.fixture(autouse=True, scope="session")
def earlier_clusters():
    yield (coordinators := [])
    for coordinator in coordinators:
        coordinator.stop()


@pytest.mark.parametrize("repetition", range(2))
def test_cluster_is_new(cluster, earlier_clusters, repetition):
    earlier_clusters.append(coordinator := get_coordinator(cluster, "bystander"))
    coordinator.start()
    coordinator.create_group("workers").get()  # raises if an earlier test had the same cluster
"""


def test_tests_pass_in_parallel_and_ignore_the_environment(tmp_path, own_runtime_directory):
    for block in blocks_of(ROOT / "docs" / "testing-pytest.md"):
        (tmp_path / block.code.split()[1]).write_text(block.code, "utf-8")
    for block in blocks_of(ROOT / "docs" / "servers.md"):
        if block.code.startswith("# service.py"):
            (tmp_path / block.code.split()[1]).write_text(block.code, "utf-8")
    shutil.copy(tmp_path / "test_service.py", tmp_path / "test_service_again.py")  # a second lifespan
    (tmp_path / "test_bystander.py").write_text(BYSTANDER, "utf-8")
    shutil.copy(ROOT / "tests" / "servers" / "outbox.py", tmp_path)
    environment = {
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTEST_ADDOPTS": "-p pytest_asyncio.plugin -p xdist.plugin",
        # Each of these fails the service's start, unless the fixture removes it.
        **dict.fromkeys(("GOSSIPGROUPS_SEEDS", "GOSSIPGROUPS_BIND"), "127.0.0.1:invalid"),
        "GOSSIPGROUPS_KEYS": "missing.keys",
    }
    result = subprocess.run(
        # Both workers run every test, at the same time.
        [sys.executable, "-m", "pytest", "-q", "-n", "2", "--dist", "each"],
        cwd=tmp_path,
        env=os.environ | environment,
        capture_output=True,
        text=True,
        timeout=2 * LIMIT,
        check=False,
    )
    assert (result.returncode, "12 passed" in result.stdout) == (0, True), result.stdout + result.stderr
