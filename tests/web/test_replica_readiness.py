"""`/ready` among workers that share a listening socket. `tests/servers` reloads real servers."""

import socket
import subprocess
import sys
from contextlib import contextmanager

import pytest
from fastapi.testclient import TestClient

import gossipgroups as gg
from gossipgroups.api.base import latest_handle_of
from gossipgroups.web import make_app
from tests.support.local_socket import wait_for_local_socket
from tests.support.process import spawned
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.usefixtures("own_runtime_directory"),
    pytest.mark.skipif(sys.platform == "win32", reason="needs Unix sockets"),
]

URL = "gossip:///shop"
WORKER = """
import asyncio, sys, threading, uvicorn, gossipgroups
from gossipgroups.calling import Server

with gossipgroups.get_coordinator(sys.argv[1]) as coordinator:
    config = uvicorn.Config(None, port=0, interface="asgi3", lifespan="off", log_config=None)
    server = Server(config, coordinator, "agents")
    server.finish_conversations(lambda: False, timeout=600)
    print(coordinator.node.address, flush=True)
    input()
    threading.Thread(target=asyncio.run, args=[server.serve()], daemon=True).start()
    for seconds in (10, 0):  # as the watchdog reports a blocked event loop, and its recovery
        input()
        coordinator._handle.status.blocked_seconds = seconds
    input()
    server.should_exit = True
    input()
"""


@contextmanager
def worker_on(listener):
    """Yield a function that takes the worker to its next step: serving, blocked, serving and stopping."""
    options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [listener.fileno()]}
    with spawned(sys.executable, "-c", WORKER, URL, text=True, **options) as process:
        wait_for_local_socket(process.stdout.readline().strip())
        yield lambda: print(file=process.stdin, flush=True)


def probe(coordinator, listener, **options):
    base_url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    response = TestClient(make_app(coordinator, **options), base_url=base_url).get("/ready")
    return f"{response.status_code} {response.text.strip()}"


def test_worker_is_ready_only_while_another_of_its_socket_and_cluster_serves():
    with (
        socket.create_server(("127.0.0.1", 0)) as shared,
        socket.create_server(("127.0.0.1", 0)) as private,
        gg.get_coordinator(URL) as stopping,
        worker_on(shared) as advance,
    ):
        latest_handle_of(stopping).intake.add_check("server", lambda: "stopping")
        assert probe(stopping, shared) == "503 stopping"  # a process without a server may be the manager

        advance()
        wait_until(lambda: probe(stopping, shared) == "200 running")
        assert probe(stopping, private) == "503 stopping"
        wait_until(lambda: probe(stopping, shared, ready=lambda: False) == "503 the application is not ready")

        unstarted = gg.get_coordinator(URL)
        wait_until(lambda: probe(unstarted, shared) == "200 running")
        assert probe(unstarted, shared, ready=lambda: 1 / 0).startswith("503 the coordinator")
        assert probe(gg.get_coordinator("gossip:///another-service"), shared).startswith("503")

        for expected in ("503 stopping", "200 running", "503 stopping"):
            advance()
            wait_until(lambda expected=expected: probe(stopping, shared) == expected)


LOADING_WORKER = """
import sys, threading, gossipgroups

def serve(shard, stop):
    print(coordinator.node.address, flush=True)
    input()
    gossipgroups.share_state(shard)
    stop.wait()

with gossipgroups.get_coordinator(sys.argv[1]) as coordinator:
    coordinator.join_group("workers", create=True).get()
    share = gossipgroups.Share(needs_state=True)
    gossipgroups.start_shards(coordinator, "workers", 1, serve, share=share).get()
"""


def test_worker_is_not_ready_while_another_of_its_socket_loads():
    with (
        socket.create_server(("127.0.0.1", 0)) as shared,
        socket.create_server(("127.0.0.1", 0)) as private,
        gg.get_coordinator(URL) as loaded,
    ):
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "pass_fds": [shared.fileno()]}
        with spawned(sys.executable, "-c", LOADING_WORKER, URL, text=True, **options) as process:
            wait_for_local_socket(process.stdout.readline().strip())
            assert probe(loaded, shared, ready=lambda: True).startswith("503 another worker")
            assert probe(loaded, private, ready=lambda: True) == probe(loaded, shared) == "200 running"
            print(file=process.stdin, flush=True)
            wait_until(lambda: probe(loaded, shared, ready=lambda: True) == "200 running")
