"""The example worker drains, and logs what the harness reads. These tests need no control plane."""

import os
import re
import socket
import sys
from contextlib import contextmanager

import httpx
import pytest

from tests.kubernetes.verdict import SHARDS, History, PodRecord
from tests.support.process import spawned
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.long


@pytest.fixture
def log(tmp_path):
    return tmp_path / "worker.log"


@pytest.fixture
def run_worker(log, pytestconfig):
    @contextmanager
    def run(**variables):
        """Yield the process, and a function that returns the HTTP status of a path."""
        command = [sys.executable, "-m", "uvicorn", "examples.kubernetes.worker:app", "--port=0"]
        with (
            log.open("w") as output,
            spawned(*command, cwd=pytestconfig.rootpath, env=os.environ | variables, stderr=output) as worker,
            httpx.Client(timeout=LIMIT, trust_env=False) as client,
        ):
            wait_until(lambda: "Uvicorn running" in log.read_text(), log.read_text)
            url = re.search(r"http://\S+", log.read_text())[0]
            yield worker, lambda path: client.get(url + path).status_code

    return run


def test_worker_stops_its_server_only_after_the_drain(run_worker, log):
    with run_worker(LOAD_SECONDS="0", DRAIN_WAIT="3600", DRAIN_DEADLINE="0.5") as (worker, status):
        wait_until(lambda: status("/ready") == 200, log.read_text)
        assert History([PodRecord(log)]).is_balanced(processes=1)
        worker.terminate()
        worker.wait(LIMIT)
    while_serving, _ = log.read_text().split("Shutting down")
    assert while_serving.count("stopped shard") == SHARDS


def test_worker_is_not_ready_while_it_loads(run_worker, log):
    with run_worker(LOAD_SECONDS="inf") as (_, status):
        wait_until(lambda: log.read_text().count("started shard") == SHARDS, log.read_text)
        assert (status("/live"), status("/ready")) == (200, 503)


def test_load_that_hangs_is_ended(run_worker, log):
    with run_worker(LOAD_SECONDS="inf", LOAD_TIMEOUT="0.1"):
        wait_until(lambda: "raised TimeoutError" in log.read_text(), log.read_text)


def test_drain_does_not_interrupt_the_cleanup_of_a_failed_load(run_worker, log):
    with run_worker(LOAD_SECONDS="inf", LOAD_TIMEOUT="0.1", DRAIN_DEADLINE="0") as (worker, _):
        wait_until(lambda: "stopping shard" in log.read_text(), log.read_text)
        worker.terminate()
        worker.wait(LIMIT)
    assert log.read_text().count("stopped shard") == log.read_text().count("started shard")


def test_worker_without_a_seed_is_live_and_stops_without_a_drain(run_worker):
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        url = f"gossip://127.0.0.1:{silent.getsockname()[1]}/example?bind=127.0.0.1:0"
        with run_worker(GOSSIP_URL=url, DRAIN_WAIT="3600", DRAIN_DEADLINE="3600") as (worker, status):
            assert (status("/live"), status("/ready")) == (200, 503)
            worker.terminate()
            worker.wait(LIMIT)
