"""The metrics of `make_app(all_workers=True)`. `tests/servers` scrapes real servers."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest
from fastapi.testclient import TestClient

import gossipgroups as gg
from gossipgroups.runtime.admin import server
from gossipgroups.runtime.admin.manager import identify_manager
from gossipgroups.web import make_app
from gossipgroups.web.metrics import EMPTY_STATS, WorkersScrape
from tests.support.local_socket import wait_for_local_socket
from tests.support.waiting import LIMIT, address_of, free_port, wait_until
from tests.web.test_app import parse_openmetrics, parse_text

pytestmark = [
    pytest.mark.usefixtures("own_runtime_directory"),
    pytest.mark.skipif(sys.platform == "win32", reason="needs Unix sockets"),
]

NODE = """
import os, sys, gossipgroups
if sys.argv[2] == "grandchild" and os.fork():
    os.wait()
    sys.exit()
with gossipgroups.get_coordinator(sys.argv[1]) as coordinator:
    print(coordinator.node.address, flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def as_worker(monkeypatch):
    """Make this process a worker of the same gunicorn as its own children."""
    monkeypatch.setenv("SERVER_SOFTWARE", "gunicorn/23.0.0")
    monkeypatch.setattr(os, "getppid", os.getpid)


@contextmanager
def node_process(url="gossip:///shop", relation="child", **environment):
    command = [sys.executable, "-c", NODE, url, relation]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, env=os.environ | environment, text=True, **pipes) as process:
        wait_for_local_socket(process.stdout.readline().strip())
        yield process


@contextmanager
def running(url="gossip:///shop", name=None):
    with gg.get_coordinator(url, name) as coordinator:
        wait_for_local_socket(address_of(coordinator))
        yield coordinator


def scrape(coordinator, **options):
    return TestClient(make_app(coordinator, all_workers=True)).get("/metrics", **options)


def workers_in(reply):
    (family,) = [family for family in parse_text(reply.text) if family.name == "gossipgroups_reachable"]
    return sorted(sample.labels["worker"] for sample in family.samples)


def label_of(coordinator):
    return f"{os.getpid()}-{coordinator.node.node_id.hex()[:4]}"


def wait_for_pids(coordinator, *pids):
    """A busy machine can make a worker miss a scrape."""

    def scraped():
        return {int(worker.partition("-")[0]) for worker in workers_in(scrape(coordinator))}

    wait_until(lambda: scraped() == set(pids), scraped)


@pytest.mark.long
def test_only_responsive_workers_of_the_same_server_and_cluster_are_reported(as_worker):
    with running() as coordinator, node_process() as sibling, ExitStack() as strangers:
        strangers.enter_context(node_process("gossip:///another-service"))
        strangers.enter_context(node_process(relation="grandchild"))  # another replica
        strangers.enter_context(node_process(SERVER_SOFTWARE=""))  # a seed that the same shell has started
        wait_for_pids(coordinator, os.getpid(), sibling.pid)
        sibling.send_signal(signal.SIGSTOP)
        try:
            wait_for_pids(coordinator, os.getpid())
        finally:
            sibling.send_signal(signal.SIGCONT)
        wait_for_pids(coordinator, os.getpid(), sibling.pid)
        sibling.kill()  # its socket's file remains
        sibling.wait(LIMIT)
        assert workers_in(scrape(coordinator)) == [label_of(coordinator)]


def test_series_differ_from_plain_ones_only_in_the_worker(as_worker):
    def series_of(families):
        return [(sample.name, sample.labels) for family in families for sample in family.samples]

    with running(name="a") as first, running(name="b") as second:
        first.join_group("g\udcff", create=True).get(LIMIT)
        plain = series_of(parse_text(TestClient(make_app(second)).get("/metrics").text))
        # The parser of OpenMetrics is strict about the order of families and buckets.
        reply = scrape(first, headers={"accept": "application/openmetrics-text; version=1.0.0"})
        both = series_of(parse_openmetrics(reply.text))
        for worker in (label_of(first), label_of(second)):
            own = [(name, labels) for name, labels in both if labels["worker"] == worker]
            assert own == [(name, labels | {"worker": worker}) for name, labels in plain]
    assert not any("worker" in labels for _, labels in plain)


def test_worker_that_waits_for_a_seed_reports_the_others(as_worker):
    with gg.get_coordinator(f"gossip://127.0.0.1:{free_port()}/shop", "new", on_ready=print) as waiting:
        assert scrape(waiting).status_code == 503
        with running() as sibling:
            assert workers_in(scrape(waiting)) == [label_of(sibling)]


def test_process_that_lacks_the_query_is_left_out(as_worker, monkeypatch):
    def refuse(*_):
        raise gg.InvalidValue("node None is no longer running in this process")

    with running(name="a") as coordinator, running(name="b"):
        monkeypatch.setattr(server, "_run_query", refuse)
        assert workers_in(scrape(coordinator)) == [label_of(coordinator)]


def test_worker_of_another_release_may_lack_a_counter():
    stats = {key: value for key, value in EMPTY_STATS.items() if key != "stalls"}
    families = {family.name: family for family in WorkersScrape({"1-a": stats}, None).collect()}
    assert [sample.value for sample in families["gossipgroups_stalls"].samples] == [0]


def test_process_without_a_manager_reports_only_its_own_coordinator():
    assert identify_manager() is None
    with running(name="a") as coordinator, running(name="b"):
        assert workers_in(scrape(coordinator)) == [label_of(coordinator)]


def test_worker_without_a_local_socket_reports_itself_and_warns_once(as_worker, caplog):
    with gg.get_coordinator("gossip:///shop?local_socket=0") as coordinator:
        client = TestClient(make_app(coordinator, all_workers=True))
        for _ in range(2):
            assert workers_in(client.get("/metrics")) == [label_of(coordinator)]
    assert caplog.text.count("because it has no local socket") == 1


def test_number_of_workers_is_refused():
    with pytest.raises(gg.InvalidValue, match="'all_workers' must be True or False, got 4"):
        make_app(lambda: None, all_workers=4)
