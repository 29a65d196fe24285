"""The clients that a crash leaves open cause no warning, and finalising them needs no pass over the heap."""

import asyncio
import gc
import weakref

import pytest

from gossipgroups.testing import Crash, Schedule, Wait

THRESHOLDS = (2000, 10, 10)
"""The defaults of Python, which conftest.py raises."""


class Client:
    """Only the garbage collector can free it."""

    def __init__(self, streams):
        self.streams, self.cycle = streams, self


@pytest.fixture(autouse=True)
def default_thresholds():
    before = gc.get_threshold()
    gc.set_threshold(*THRESHOLDS)
    yield
    gc.set_threshold(*before)


def crash_a_client(work=lambda: None):
    """Return whether the client still exists after the schedule. It calls `work` once it is connected."""
    references = []

    async def program(host):
        if host == "server":
            await asyncio.get_running_loop().create_server(asyncio.Protocol, "0.0.0.0", 80)
        else:
            await asyncio.sleep(1)
            client = Client(await asyncio.open_connection("server", 80))
            references.append(weakref.ref(client))
            work()
        await asyncio.Event().wait()

    schedule = Schedule(("server", "client"), (Crash("client"), Wait(1)))
    schedule.play(program, backend="asyncio", sockets=True, within=1)
    [reference] = references
    return reference() is not None


def allocate():
    """With the default thresholds, this would move the client to the oldest generation."""
    return [[] for _ in range(60_000)]


@pytest.mark.long
@pytest.mark.parametrize("work", [allocate, gc.collect], ids=["young", "old"])
def test_crashed_client_is_finalised_before_the_play_returns(work):
    assert not crash_a_client(work)


def test_crash_causes_no_pass_over_the_heap(monkeypatch):
    gc.collect()  # or the objects of earlier tests could make Python's own full collection fall due
    for _ in range(2):
        crash_a_client()
    full_collections = gc.get_stats()[2]["collections"]
    monkeypatch.delattr(gc, "get_referrers")
    for _ in range(2):
        assert not crash_a_client(allocate)
    assert gc.get_stats()[2]["collections"] == full_collections


def test_play_leaves_the_thresholds_as_the_test_or_the_program_set_them():
    crash_a_client()
    assert gc.get_threshold()[:2] == THRESHOLDS[:2]
    crash_a_client(lambda: gc.set_threshold(5000, 20))
    assert gc.get_threshold()[:2] == (5000, 20)
