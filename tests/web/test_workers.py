"""The metrics of workers that share a listening socket. `tests/servers` scrapes real servers."""

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from itertools import chain, repeat
from pathlib import Path

import pytest
from fastapi.testclient import TestClient
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_text

import gossipgroups as gg
from gossipgroups.runtime.admin import holders, listeners
from gossipgroups.runtime.admin.client import REPLY_TIMEOUT
from gossipgroups.runtime.admin.socket import list_sockets
from gossipgroups.web import CoordinatorCollector, make_app, workers
from gossipgroups.web.metrics import EMPTY_STATS, WorkersScrape
from gossipgroups.web.workers import WorkersReport
from tests.support.local_socket import wait_for_local_socket
from tests.support.process import spawned
from tests.support.waiting import LIMIT, address_of, free_port, wait_until

pytestmark = [
    pytest.mark.usefixtures("own_runtime_directory"),
    pytest.mark.skipif(sys.platform == "win32", reason="needs Unix sockets"),
]

needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

NODE = """
import sys, gossipgroups
with gossipgroups.get_coordinator(sys.argv[1]) as coordinator:
    print(coordinator.node.address, flush=True)
    for line in sys.stdin:
        exec(line)
        print(flush=True)
"""


@pytest.fixture
def port(monkeypatch):
    """The listening socket of this worker, and its only one, whatever other tests have left open."""
    find_open, earlier = listeners._find_open, set(listeners._find_open())
    monkeypatch.setattr(listeners, "_find_open", lambda: set(find_open()) - earlier)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@contextmanager
def node_process(*inherited, url="gossip:///shop"):
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    descriptors = [sock.fileno() for sock in inherited]
    with spawned(sys.executable, "-c", NODE, url, pass_fds=descriptors, text=True, **pipes) as process:
        wait_for_local_socket(process.stdout.readline().strip())
        yield process


@contextmanager
def frozen(process):
    process.send_signal(signal.SIGSTOP)
    os.waitpid(process.pid, os.WUNTRACED)
    try:
        yield
    finally:
        process.send_signal(signal.SIGCONT)


@contextmanager
def running(url="gossip:///shop", name=None):
    with gg.get_coordinator(url, name) as coordinator:
        wait_for_local_socket(address_of(coordinator))
        yield coordinator


def client_of(coordinator, port):
    return TestClient(make_app(coordinator), base_url=f"http://127.0.0.1:{port.getsockname()[1]}")


def scrape(client):
    return list(parse_text(client.get("/metrics").text))


def samples_of(families, name):
    (family,) = [family for family in families if family.name == f"gossipgroups_{name}"]
    return family.samples


def workers_in(families):
    return sorted(sample.labels.get("worker") for sample in samples_of(families, "reachable"))


def pids_in(families):
    return {int(worker.partition("-")[0]) for worker in workers_in(families)}


def omitted_in(families):
    samples = samples_of(families, "omitted_workers")
    return {sample.labels["reason"]: sample.value for sample in samples if sample.value}


def label_of(coordinator):
    return f"{os.getpid()}-{coordinator.node.node_id.hex()[:4]}"


def wait_for(client, siblings, omitted):
    """A busy machine can make a worker miss a scrape."""

    def scraped():
        families = scrape(client)
        return pids_in(families), omitted_in(families)

    wait_until(lambda: scraped() == ({os.getpid(), *(each.pid for each in siblings)}, omitted), scraped)


@pytest.mark.long
def test_workers_are_the_processes_of_the_same_socket_and_cluster(port):
    with running() as coordinator, node_process(port) as sibling, ExitStack() as strangers:
        strangers.enter_context(node_process(port, url="gossip:///another-service"))
        another_port = strangers.enter_context(socket.create_server(("127.0.0.1", 0)))
        replica = strangers.enter_context(node_process(another_port))  # it has the same parent
        client = client_of(coordinator, port)
        wait_for(client, [sibling], {})
        wait_for(client_of(coordinator, another_port), [replica], {})

        print(f"import os; os.close({port.fileno()})", file=sibling.stdin, flush=True)  # as its stop begins
        sibling.stdout.readline()
        wait_for(client, [sibling], {})

        sibling.kill()  # its socket's file remains
        sibling.wait(LIMIT)
        wait_for(client, [], {})


@pytest.mark.long
def test_frozen_process_counts_as_omitted_unless_it_is_known_to_be_no_worker(port, monkeypatch):
    monkeypatch.setattr(workers, "lacks_listener", lambda *_: False)  # as without /proc
    with running() as coordinator, node_process(port) as sibling, node_process() as seed:
        client = client_of(coordinator, port)
        wait_for(client, [sibling], {})
        with frozen(sibling), frozen(seed):
            assert omitted_in(scrape(client)) == {"no reply": 1}
            assert omitted_in(scrape(client_of(coordinator, port))) == {"no reply": 2}
        wait_for(client, [sibling], {})


def execute(process, code):
    print(code, file=process.stdin, flush=True)
    process.stdout.readline()


@needs_proc
@pytest.mark.long
def test_frozen_process_without_the_socket_is_neither_awaited_nor_counted(port):
    with running() as coordinator, node_process(url="gossip:///other") as stranger, frozen(stranger):
        client, durations = client_of(coordinator, port), []
        for _ in range(20):  # enough to fill its backlog
            began = time.monotonic()
            assert omitted_in(scrape(client)) == {}
            assert not workers.is_any_other("is_serving", "shop", port.getsockname())
            durations.append(time.monotonic() - began)
        assert min(durations[:3]) < REPLY_TIMEOUT


@needs_proc
@pytest.mark.long
def test_frozen_worker_is_counted_at_the_first_scrape_and_after_it_has_closed_its_socket(port):
    with running() as coordinator, node_process(port) as sibling:
        client = client_of(coordinator, port)
        with frozen(sibling):
            assert omitted_in(scrape(client)) == {"no reply": 1}
        wait_for(client, [sibling], {})
        execute(sibling, f"import os; os.close({port.fileno()})")
        with frozen(sibling):
            assert omitted_in(scrape(client)) == {"no reply": 1}


@needs_proc
@pytest.mark.long
def test_process_lacks_a_listener_only_if_that_is_certain():
    with socket.create_server(("127.0.0.1", 0), reuse_port=True) as port, node_process() as process:
        (path,), entrances = list_sockets(), listeners.find_entrances(port.getsockname())
        assert holders.lacks_listener(process.pid, path, entrances)
        # The name of a socket from another PID namespace leads to an unrelated process, or to none.
        assert not holders.lacks_listener(os.getppid(), path, entrances)
        assert not holders.lacks_listener(2**31, path, entrances)
        execute(process, f"import socket; own = socket.create_server({port.getsockname()}, reuse_port=True)")
        assert not holders.lacks_listener(process.pid, path, entrances)


@pytest.mark.long
def test_collector_reports_all_workers_unless_it_has_a_port_of_its_own(port):
    with running() as coordinator:
        collector = CoordinatorCollector(coordinator)
        assert workers_in(collector.collect()) == [None]
        with node_process(port) as sibling:
            wait_until(lambda: len(workers_in(collector.collect())) == 2, "the sibling")
            with socket.create_server(("127.0.0.1", 0)):
                assert workers_in(collector.collect()) == [label_of(coordinator)]
            sibling.kill()
        assert workers_in(collector.collect()) == [label_of(coordinator)]


def fake_sibling(monkeypatch, *outcomes):
    """Add a process whose queries have these outcomes, the last one for ever."""
    sibling, remaining = Path("sibling.sock"), chain(outcomes, repeat(outcomes[-1]))

    def query_each(paths, command, is_needed):
        return {sibling: next(remaining)} if sibling in paths else {}

    monkeypatch.setattr(workers, "list_sockets", lambda: list_sockets() | {sibling: os.getpid()})
    monkeypatch.setattr(workers, "query_each", query_each)


def row_of(stats):
    return {"pid": 1, "node_id": "abcdef", "stats": stats, "holds_all": True}


def test_series_differ_from_plain_ones_only_in_the_worker(port, monkeypatch):
    def series_of(families):
        families = [family for family in families if family.name != "gossipgroups_omitted_workers"]
        return [(sample.name, sample.labels) for family in families for sample in family.samples]

    with running(name="a") as first, running(name="b") as second:
        first.join_group("g\udcff", create=True).get(LIMIT)
        plain = series_of(CoordinatorCollector(second).collect())
        fake_sibling(monkeypatch, [row_of(second.stats())])
        # The parser of OpenMetrics is strict about the order of families and buckets.
        accept = {"accept": "application/openmetrics-text; version=1.0.0"}
        merged = series_of(parse_openmetrics(client_of(first, port).get("/metrics", headers=accept).text))
        for worker in (label_of(first), label_of(second), "1-abcd"):
            own = [(name, labels) for name, labels in merged if labels["worker"] == worker]
            assert own == [(name, labels | {"worker": worker}) for name, labels in plain]
    assert not any("worker" in labels for _, labels in plain)


def test_lone_process_reports_only_the_given_coordinator(port):
    with running(name="a") as coordinator, running(name="b"):
        families = scrape(client_of(coordinator, port))
        assert (workers_in(families), omitted_in(families)) == ([label_of(coordinator)], {})


def test_worker_that_waits_for_a_seed_reports_the_others_and_its_own_absence(port, monkeypatch):
    with gg.get_coordinator(f"gossip://127.0.0.1:{free_port()}/shop", "new", on_ready=print) as waiting:
        client = client_of(waiting, port)
        assert client.get("/metrics").status_code == 503
        fake_sibling(monkeypatch, [row_of(EMPTY_STATS), row_of(None)])
        families = scrape(client)
        assert (workers_in(families), omitted_in(families)) == (["1-abcd"], {"not joined": 2})


@pytest.mark.parametrize(
    ("error", "omitted"),
    [
        (ConnectionResetError("it cannot start a thread"), {"no reply": 1}),
        (FileNotFoundError("it has exited"), {}),
        (gg.GossipError("its release lacks the query"), {}),
    ],
    ids=str,
)
def test_failed_query_is_an_omission_if_the_process_may_be_a_worker(error, omitted, port, monkeypatch):
    fake_sibling(monkeypatch, error)
    with running() as coordinator:
        families = scrape(client_of(coordinator, port))
        assert (workers_in(families), omitted_in(families)) == ([label_of(coordinator)], omitted)


def test_worker_that_exits_during_a_scrape_is_no_omission(port, monkeypatch):
    fake_sibling(monkeypatch, ConnectionResetError(), BrokenPipeError(), FileNotFoundError())
    with running() as coordinator:
        assert omitted_in(scrape(client_of(coordinator, port))) == {}


def test_worker_of_another_release_may_lack_a_counter():
    stats = {key: value for key, value in EMPTY_STATS.items() if key != "stalls"}
    families = WorkersScrape(WorkersReport({"1-a": stats}), None).collect()
    assert [sample.value for sample in samples_of(families, "stalls")] == [0]


def test_worker_without_a_local_socket_counts_the_other_nodes_of_its_host_and_warns_once(port, caplog):
    url = "gossip:///shop?local_socket=0"
    with gg.get_coordinator(url, "a") as coordinator:
        client = client_of(coordinator, port)
        assert omitted_in(scrape(client)) == {}
        assert "no local socket" not in caplog.text
        with gg.get_coordinator(url, "b"):
            wait_until(lambda: omitted_in(scrape(client)) == {"no socket": 1}, "the other node")
            assert workers_in(scrape(client)) == [label_of(coordinator)]
    assert caplog.text.count("because it has no local socket") == 1
