"""Calls to real servers whose event loops are really blocked. Each loop has a thread of its own."""

import asyncio
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import httpx2
import pytest

from gossipgroups import Config, KeyFile, KeyRing, get_coordinator, owner
from gossipgroups.api.base import snapshot_of
from gossipgroups.calling import GroupTransport, Server
from gossipgroups.calling.rules.sessions import SESSION_HEADER, prefix_of
from gossipgroups.runtime.loop_watchdog import is_blocked
from tests.calling.sealed import OLD
from tests.calling.world import GROUP, config_of, reply
from tests.support.process import Process
from tests.support.releases import Release
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.long

KEY_OF_A = next(key for key in map(str, range(100)) if owner(["a", "b"], key) == "a")


class Worker:
    def __init__(self, url, name, observer):
        self._name, self._observer = name, observer
        self._coordinator = get_coordinator(url, name, config=Config(busy_timeout=1))
        config = config_of(lambda scope, receive, send: reply(send, name), host="127.0.0.1")
        self._server = Server(config, self._coordinator, GROUP)
        self._thread = threading.Thread(target=asyncio.run, args=[self._serve()])

    def __enter__(self):
        self._thread.start()
        wait_until(lambda: self._name in self._observer.get_members(GROUP).get(LIMIT))
        return self

    def __exit__(self, *exc_info):
        self._server.should_exit = True
        self._thread.join(LIMIT)

    @contextmanager
    def blocked(self):
        """Block the loop, and wait until the observer knows of the beginning and of the end."""
        node_id, released = self._coordinator.node.node_id, threading.Event()
        self._loop.call_soon_threadsafe(released.wait)
        try:
            wait_until(lambda: is_blocked(snapshot_of(self._observer), node_id))
            yield
        finally:
            released.set()
        wait_until(lambda: not is_blocked(snapshot_of(self._observer), node_id))

    async def _serve(self):
        self._loop = asyncio.get_running_loop()
        async with self._coordinator:
            await self._server.serve()


@pytest.fixture(scope="module")
def service(tmp_path_factory):
    keys = KeyFile(tmp_path_factory.mktemp("blocked") / "cluster.keys")
    keys.write(KeyRing([OLD]))
    with ExitStack() as stack:
        cluster = f"blocked-{uuid.uuid4().hex}?bind=127.0.0.1:0&keys={keys.path}"
        caller = stack.enter_context(get_coordinator(f"gossip:///{cluster}", "caller", seeds=()))
        caller.create_group(GROUP).get(LIMIT)
        url = f"gossip://{caller.node.address}/{cluster}"
        yield caller, url, *(stack.enter_context(Worker(url, name, caller)) for name in "ab")


@pytest.fixture
def client(service):
    transport = GroupTransport(
        service[0], GROUP, key=lambda sent: sent.headers.get("key"), to=lambda sent: sent.headers.get("to")
    )
    with httpx2.Client(transport=transport, base_url=f"http://{GROUP}", timeout=LIMIT) as client:
        yield client


def answering(client, **headers):
    return {client.post("/", headers=headers).text for _ in range(4)}


def test_calls_and_keys_avoid_a_blocked_member_until_its_loop_runs_and_no_watch_notices(service, client):
    caller, _, a, _ = service
    caller.settle().get(LIMIT)
    caller.watch_group(GROUP, (events := []).append)
    members = caller.get_members_with_capabilities(GROUP).get(LIMIT)
    assert (answering(client), answering(client, key=KEY_OF_A)) == ({"a", "b"}, {"a"})
    with a.blocked():
        assert (answering(client), answering(client, key=KEY_OF_A)) == ({"b"}, {"b"})
        assert caller.get_members_with_capabilities(GROUP).get(LIMIT) == members
        assert caller.get_groups().get(LIMIT) == {GROUP}
    assert (answering(client), answering(client, key=KEY_OF_A)) == ({"a", "b"}, {"a"})
    assert sorted(event.member_id for event in events) == ["a", "b"]  # the watch begins with these


def test_timeouts_of_a_blocked_member_do_not_delay_its_return(service, client):
    _, _, a, _ = service
    with a.blocked():
        for _ in range(4):
            assert answering(client) == {"b"}
            with pytest.raises(httpx2.TimeoutException):
                client.post("/", headers={"to": "a"}, timeout=0.3)
    assert (answering(client, key=KEY_OF_A), answering(client)) == ({"a"}, {"a", "b"})


@pytest.mark.parametrize("headers", [{"to": "a"}, {SESSION_HEADER: prefix_of("a") + "1"}])
def test_conversation_waits_for_its_blocked_member(service, client, headers):
    _, _, a, _ = service
    with ThreadPoolExecutor() as pool:
        with a.blocked():
            waiting = pool.submit(client.post, "/", headers=headers)
            wait_until(lambda: client._transport._route.router.has_open_calls or waiting.done())
        assert waiting.result(LIMIT).text == "a"


def test_call_is_sent_even_if_every_member_is_blocked(service, client):
    _, _, a, b = service
    assert answering(client) == {"a", "b"}  # a blocked server could not answer a handshake
    with a.blocked(), b.blocked(), pytest.raises(httpx2.ReadTimeout):
        client.post("/", timeout=httpx2.Timeout(LIMIT, read=0.1))


RELEASED_WORKER = """
import sys, gossipgroups
with gossipgroups.get_coordinator(sys.argv[1], "old") as coordinator:
    coordinator.join_group("agents").get()
    gossipgroups.start_in_one(coordinator, "agents", lambda stop: (print("runs", flush=True), stop.wait()))
    sys.stdin.readline()
    print(sorted(coordinator.get_groups().get()), list(coordinator.stats()["shards"]), flush=True)
    print(sorted(coordinator.get_members("agents").get()), flush=True)
"""


def test_release_without_the_mark_ignores_it(service):
    _, url, a, _ = service
    released = Release.from_git("962a4ab7")
    with a.blocked():
        old = Process(sys.executable, "-P", "-c", RELEASED_WORKER, url, env=released.environment)
        try:
            old.line("runs")
            old.send_line("")
            _, output, errors = old.end()
        finally:
            old.kill()
    assert (output.splitlines(), errors) == (["['agents'] ['agents']", "['a', 'b', 'old']"], "")
