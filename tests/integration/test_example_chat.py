"""The chat service of `examples/chat/`, under real uvicorn workers."""

import asyncio
import os
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import httpx

import gossipgroups as gg
from examples.chat import rooms
from examples.chat.store import Store
from tests.support.process import CAPTURED, spawned
from tests.support.waiting import LIMIT, wait_until

ROOT = Path(__file__).parents[2]
URL = f"gossip:///chat-{os.getpid()}"
ROOMS = [f"room-{number}" for number in range(12)]


@contextmanager
def uvicorn(database):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        starting = spawned(
            *(sys.executable, "-m", "uvicorn", "examples.chat.service:app", "--workers=3"),
            *(f"--fd={listener.fileno()}", "--log-level=warning", "--timeout-worker-healthcheck=60"),
            cwd=ROOT,
            env={**os.environ, "GOSSIP_URL": URL, "CHAT_DATABASE": str(database)},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        url = f"http://127.0.0.1:{listener.getsockname()[1]}/rooms/"
        with starting as server, httpx.Client(base_url=url, timeout=5 * LIMIT, trust_env=False) as client:
            yield server, client


def post_until(stopped, client):
    """Return the number of each acknowledged post by room and id, and the statuses of the others."""
    acknowledged, refused = {}, []
    for number in count():
        room, post_id = ROOMS[number % len(ROOMS)], f"post-{number}"
        with suppress(httpx.TransportError):  # a stopping worker closes its idle connections
            response = client.put(f"{room}/{post_id}", json="hello")
            if response.is_success:
                acknowledged[room, post_id] = response.json()
            else:
                refused.append(response.text)
        if stopped.wait(0.02):
            return acknowledged, refused


def test_restart_and_scale_up_lose_no_post_and_a_large_history_is_read_at_once(tmp_path):
    def wait_for_owners(number, without=frozenset()):
        def owners():
            runners = gg.runners(observer, rooms.GROUP, rooms.SHARDS)
            return set(runners.values()) if len(runners) == rooms.SHARDS else set()

        wait_until(lambda: len(found := owners()) == number and not found & without, "owners", 10 * LIMIT)
        return set(observer.get_members(rooms.GROUP).get())

    database, stopped = tmp_path / "chat.db", threading.Event()
    history = [[f"old-{number}", "x" * 100_000] for number in range(10)]
    for post in history:
        Store(str(database), gg.shard_of("archive", rooms.SHARDS), 0).append("archive", *post)
    with (
        uvicorn(database) as (server, client),
        gg.get_coordinator(URL) as observer,
        ThreadPoolExecutor() as pool,
    ):
        old = wait_for_owners(3)
        posting = pool.submit(post_until, stopped, client)
        try:
            server.send_signal(signal.SIGHUP)
            wait_for_owners(3, without=old)
            server.send_signal(signal.SIGTTIN)
            wait_for_owners(4)
        finally:
            stopped.set()
        acknowledged, refused = posting.result()
        stored = {
            (room, post_id): number
            for room in ROOMS
            for number, (post_id, _) in enumerate(client.get(room).json(), start=1)
        }
        assert len(acknowledged) > len(ROOMS)
        assert acknowledged.items() <= stored.items()
        assert all("has not run" in text or "timeout" in text for text in refused), refused
        assert client.get("archive").json() == history

        follower = pool.submit(client.get, "archive", params={"after": 10, "wait": 5})
        assert [client.put("archive/new", json="hi").json() for _ in range(2)] == [11, 11]
        assert follower.result().json() == [["new", "hi"]]
        assert client.put("archive/large", json="x" * 2000).status_code == 422


def test_worker_whose_token_is_rejected_reloads_its_shard(tmp_path):
    async def main():
        coordinator = gg.get_coordinator(f"{URL}-fenced?preset=local")
        async with rooms.serve(coordinator, path):

            def post(post_id):
                return coordinator.ask_owner(rooms.GROUP, "post", [post_id, ""], shard_key="r", timeout=LIMIT)

            assert await post("first") == 1
            coordinator.answer_owner(rooms.GROUP, "token", lambda sender, value, target: target.fencing_token)
            token = await coordinator.ask_owner(rooms.GROUP, "token", shard_key="r")
            Store(path, gg.shard_of("r", rooms.SHARDS), token + 1).append("r", "of a successor", "")
            assert await post("third") is None
            assert await post("third") == 3

    path = str(tmp_path / "chat.db")
    asyncio.run(main())


FAILING_WORKER = """
import asyncio, sys, uvicorn, gossipgroups
from examples.chat.service import app

async def run_shards(*args, **kwargs):
    await failure.wait()
    raise RuntimeError("injected failure")

@app.post("/fail")
async def fail():
    failure.set()

failure, gossipgroups.run_shards = asyncio.Event(), run_shards
uvicorn.run(app, fd=int(sys.argv[1]))
"""


def test_worker_exits_if_its_job_fails():
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        spawned(
            *(sys.executable, "-c", FAILING_WORKER, str(listener.fileno())),
            cwd=ROOT,
            env={**os.environ, "GOSSIP_URL": f"{URL}-failing"},
            pass_fds=[listener.fileno()],
            **CAPTURED,
        ) as worker,
    ):
        httpx.post(f"http://127.0.0.1:{listener.getsockname()[1]}/fail", timeout=LIMIT, trust_env=False)
        _, log = worker.communicate(timeout=LIMIT)
    assert worker.returncode == -signal.SIGTERM
    assert "RuntimeError: injected failure" in log
