"""Watches that are registered before `start()`."""

import asyncio
import pickle
import socket
from queue import SimpleQueue

import pytest

import gossipgroups as gg
from tests.support.waiting import LIMIT, address_of


@pytest.fixture
def seed():
    with gg.get_coordinator("gossip://?preset=local", "seed", seeds=()) as coordinator:
        coordinator.join_group("workers", create=True).get(LIMIT)
        yield coordinator


def unstarted(seed, **options):
    return gg.get_coordinator(f"gossip://{address_of(seed)}?preset=local", "late", **options)


def member_of(event):
    return event.member_id


def test_existing_members_and_later_changes_are_reported_once(seed):
    coordinator, seen = unstarted(seed), SimpleQueue()
    coordinator.watch_join_group(
        "workers", lambda event: seen.put(("+", event.member_id, coordinator.is_started))
    )
    coordinator.watch_leave_group("workers", lambda event: seen.put(("-", event.member_id)))
    with coordinator:
        assert seen.get(timeout=LIMIT) == ("+", "seed", True)
        seed.leave_group("workers").get(LIMIT)
        assert seen.get(timeout=LIMIT) == ("-", "seed")


def test_async_callback_runs_in_the_asyncio_loop(seed):
    async def main():
        coordinator, seen = unstarted(seed), asyncio.Queue()
        coordinator.watch_join_group("workers", seen.put)
        with pytest.raises(gg.InvalidValue, match="is async"):
            coordinator.start()
        async with coordinator:
            return await asyncio.wait_for(seen.get(), LIMIT)

    assert asyncio.run(main()).member_id == "seed"


def test_polled_watch_survives_pickling_and_restarts(seed):
    original = unstarted(seed, polled=True)
    original.watch_join_group("workers", member_of)
    coordinator = pickle.loads(pickle.dumps(original))  # noqa: S301
    for expected in (["seed"], []):
        with coordinator:
            coordinator.settle().get(LIMIT)
            assert coordinator.run_callbacks() == expected


def test_unwatch_works_before_and_after_start(seed):
    coordinator = unstarted(seed, polled=True)
    for _ in range(2):
        coordinator.watch_join_group("workers", member_of)
    coordinator.unwatch_join_group("workers", member_of)
    with coordinator:
        coordinator.unwatch_join_group("workers", member_of)
        assert coordinator.run_callbacks() == []
    with pytest.raises(gg.WatchCallbackNotFound):
        coordinator.unwatch_join_group("workers", member_of)


def test_watch_survives_a_failed_start_and_a_restart():
    with socket.socket(type=socket.SOCK_DGRAM) as holder:
        holder.bind(("127.0.0.1", 0))
        coordinator = gg.get_coordinator(f"gossip://?bind=127.0.0.1:{holder.getsockname()[1]}", seeds=())
        first, second = SimpleQueue(), SimpleQueue()
        coordinator.watch_join_group("workers", first.put)
        with pytest.raises(OSError, match="cannot bind"):
            coordinator.start()
    with coordinator:
        coordinator.join_group("workers", create=True).get(LIMIT)
        first.get(timeout=LIMIT)
    coordinator.watch_join_group("workers", second.put)
    with coordinator:
        coordinator.join_group("workers", create=True).get(LIMIT)
        assert first.get(timeout=LIMIT) == second.get(timeout=LIMIT)


def test_invalid_watch_is_rejected_immediately():
    coordinator = gg.get_coordinator("gossip://", polled=True)
    for group, callback in (("", print), ("workers", None), ("workers", asyncio.sleep)):
        with pytest.raises(gg.InvalidValue):
            coordinator.watch_join_group(group, callback)
