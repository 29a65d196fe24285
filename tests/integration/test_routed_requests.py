"""Eight real processes serve routed requests through a scale-up, a rolling restart and kills."""

import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count
from typing import NamedTuple

import pytest

import gossipgroups as gg
from tests.support.job_process import GROUP
from tests.support.job_workers import Workers
from tests.support.releases import CONFIG, PRESENT, PREVIOUS_RELEASE, Release
from tests.support.waiting import LIMIT, wait_until

NAMES, SHARDS, CLEANUP = "abcdefgh", 32, 0.05
CONCURRENCY = 12
SETTINGS = CONFIG | {"drain_timeout": LIMIT, "leave_timeout": LIMIT}


class Failure(NamedTuple):
    number: int
    began: float
    ended: float
    error: gg.AskFailed


class Client(ExitStack):
    """Keeps requests in flight until its block ends, from a process that runs no shard."""

    def __init__(self, cluster):
        super().__init__()
        self.replies, self.failures, self.left_at = {}, [], {}
        self._numbers, self._stop = count(), threading.Event()
        self._coordinator = self.enter_context(
            gg.get_coordinator(f"gossip:///{cluster}", config=gg.Config(**SETTINGS))
        )
        self._coordinator.watch_leave_group(
            GROUP, lambda event: self.left_at.update({event.member_id: time.monotonic()})
        )
        threads = self.enter_context(ThreadPoolExecutor(CONCURRENCY))
        for _ in range(CONCURRENCY):
            self.callback(threads.submit(self._ask_repeatedly).result)
        self.callback(self._stop.set)

    def wait_for_replies(self):
        wanted = len(self.replies) + 2 * CONCURRENCY
        wait_until(lambda: len(self.replies) >= wanted, lambda: f"no replies: {self.failures}")

    def _ask_repeatedly(self):
        while not self._stop.is_set():
            number, began = next(self._numbers), time.monotonic()
            request = self._coordinator.ask_owner(GROUP, "work", number, shard_key=number, timeout=LIMIT)
            try:
                self.replies[number] = request.get()
            except gg.AskFailed as error:
                self.failures.append(Failure(number, began, time.monotonic(), error))


def kill_while_it_serves(workers, client, name):
    """Return the failures, which must be those of requests sent to it before its death was known."""
    known, since = len(client.failures), time.monotonic()
    wait_until(lambda: workers.select("request", since, name=name), f"{name} gets a request")
    killed_at = workers.kill(name)
    wait_until(lambda: client.left_at.get(name, 0) > killed_at, f"{name} is reported")
    workers.wait_until_divided()
    client.wait_for_replies()
    for failure in (failures := client.failures[known:]):
        assert (failure.error.member_id, failure.error.may_have_run) == (name, True)
        assert failure.began < client.left_at[name]
        assert failure.ended > killed_at
    return failures


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports closed ports to nodes")
def test_no_request_is_lost_or_served_twice(tmp_path):
    failures = []
    with Workers(tmp_path, SHARDS, CLEANUP, SETTINGS) as workers:
        with Client(tmp_path.name) as client:
            for names in ("abc", "defgh"):
                for name in names:
                    workers.start(name, serves=True)
                workers.wait_until_divided()
                client.wait_for_replies()
            for name in NAMES:
                workers.stop(name)
                workers.start(name, serves=True)
                client.wait_for_replies()
            workers.wait_until_divided()
            assert not client.failures
            for name in "cf":
                failures += kill_while_it_serves(workers, client, name)
        served = Counter(record["number"] for record in workers.select("request"))
        assert not workers.overlaps()
    assert client.failures == failures
    assert all(client.replies.values()), "a handler outlived its shard's run, or preceded it"
    assert set(served.values()) == {1}
    assert served.keys() - {failure.number for failure in failures} == client.replies.keys()
    print(f"{len(client.replies)} replies, {len(failures)} failures in two kills")


@pytest.mark.skipif(sys.platform == "win32", reason="the workers fork")
def test_upgrade_and_its_rollback_lose_no_request(tmp_path):
    released = Release.from_git(PREVIOUS_RELEASE)
    with Workers(tmp_path, SHARDS, CLEANUP, SETTINGS) as workers:
        with Client(tmp_path.name) as client:
            for release in (released, PRESENT, released):
                for name in "abc":
                    if name in workers.pids:
                        workers.stop(name)
                    workers.start(name, release, serves=True)
                    client.wait_for_replies()
                workers.wait_until_divided()
        assert not workers.overlaps()
        assert Counter(record["number"] for record in workers.select("request")) == Counter(
            client.replies.keys()
        )
    assert not client.failures
    assert all(client.replies.values()), "a handler outlived its shard's run, or preceded it"
    print(f"{len(client.replies)} replies")
