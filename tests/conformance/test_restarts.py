"""What the watches of a restarted coordinator report."""

from functools import partial

import pytest

import gossipgroups as gg
from gossipgroups.api.callbacks import awaiting
from tests.conformance.hosts import Asyncio, Threads, on
from tests.conformance.virtual import simulated

RESTARTABLE = ("asyncio", "threads", "polled")
pytestmark = pytest.mark.long


def summary(events):
    return [(event.member_id, getattr(event, "capabilities", "left")) for event in events]


@simulated(*RESTARTABLE)
async def test_watch_reports_the_net_changes_of_the_downtime(host):
    log = []
    async with host.open("peer") as peer:
        for name in ("leaves", "changes", "stays"):
            await peer.join_group("g", 0, create=True, member_id=name)
        async with host.open("a") as a:
            a.watch_group("g", log.append)
            await host.serve(a, 1)
        log.clear()
        await peer.leave_group("g", "leaves")
        await peer.update_capabilities("g", 1, member_id="changes")
        await peer.join_group("g", 0, member_id="joins")
        async with host.enter(a.coordinator):
            await host.serve(a, 1)
            await peer.leave_group("g", "stays")
            await host.serve(a, 1)
    assert summary(log) == [("leaves", "left"), ("changes", 1), ("joins", 0), ("stays", "left")]


@pytest.mark.parametrize("method", ["watch_group", "watch_join_group"])
@simulated("asyncio")
async def test_async_callback_gets_the_events_that_the_stop_kept_from_it(host, method):
    async def handle(event):
        log.append(event)
        if event.member_id == "slow":
            try:
                await host.sleep(100)
            finally:
                await peer.join_group("g", 0, member_id="during")
                await host.sleep(1)

    log = []
    async with host.open("peer") as peer:
        async with host.open("a") as a:
            getattr(a, method)("g", handle)
            for name in ("slow", "queued"):
                await peer.join_group("g", 0, create=True, member_id=name)
                await host.sleep(1)
        async with host.enter(a.coordinator):
            await host.sleep(1)
    assert summary(log) == [("slow", 0), ("during", 0), ("queued", 0)]


@simulated("asyncio")
async def test_join_watch_gets_its_deferred_events_after_a_restart(host, monkeypatch):
    async def handle(event):
        log.append(event.member_id)
        if event.member_id == "slow":
            await host.sleep(100)

    monkeypatch.setattr(awaiting, "MAX_QUEUED_EVENTS", 1)
    log = []
    async with host.open("peer") as peer:
        async with host.open("a") as a:
            a.watch_join_group("g", handle)
            for name in ("slow", "queued", "deferred"):
                await peer.join_group("g", create=True, member_id=name)
                await host.sleep(1)
        async with host.enter(a.coordinator):
            await host.sleep(2)
    assert log == ["slow", "deferred", "queued"]


def record(log, event):
    log.append(event)


class Recorder(list):
    __call__ = list.append


@pytest.mark.parametrize(
    "callback_for",
    [
        lambda log: log.append,
        lambda log: lambda event: record(log, event),
        lambda log: partial(record, log),
        lambda log: log,
    ],
    ids=["method", "closure", "partial", "object"],
)
@simulated(*RESTARTABLE)
async def test_callback_that_is_added_again_renews_only_its_own_watch(host, callback_for):
    first, second, third = Recorder(), Recorder(), Recorder()
    async with host.open("a") as a:
        a.watch_join_group("g", callback_for(first))
        a.watch_join_group("g", callback_for(second))
    a.watch_join_group("g", callback_for(third))
    a.watch_join_group("g", callback_for(second))
    async with host.enter(a.coordinator):
        a.watch_join_group("g", callback_for(first))
        await a.join_group("g", 0, create=True)
        await host.serve(a, 1)
    assert summary(first) == summary(second) == summary(third) == [("a", 0)]


def apply(events, table):
    for member, capabilities in summary(events):
        if capabilities == "left":
            table.pop(member, None)
        else:
            table[member] = capabilities
    return table


def joins_in(events):
    return sorted(event.member_id for event in events if isinstance(event, gg.MemberJoinedGroup))


@pytest.mark.parametrize("delay", [None, 0.1, 5], ids=["before the start", "just after it", "much later"])
@simulated(*RESTARTABLE)
async def test_renewed_watch_completes_a_kept_or_cleared_table_and_repeats_no_event(host, delay):
    log = []
    async with host.open("peer") as peer:
        for name in ("leaves", "changes", "stays"):
            await peer.join_group("g", 0, create=True, member_id=name)
        async with host.open("a") as a:
            a.watch_group("g", log.append)
            await host.serve(a, 1)
        kept = apply(log, {})
        log.clear()
        await peer.leave_group("g", "leaves")
        await peer.update_capabilities("g", 1, member_id="changes")
        await peer.join_group("g", 0, member_id="joins")
        if delay is None:
            a.watch_group("g", log.append)
        async with host.enter(a.coordinator):
            if delay == 0.1:
                await host.sleep(delay)
                assert log == []  # so the table may still be cleared
            elif delay == 5:
                await host.serve(a, 0.3)
                assert summary(log) == [("leaves", "left"), ("changes", 1), ("joins", 0)]
                await host.sleep(delay)
            if delay is not None:
                a.watch_group("g", log.append)
            await a.join_group("g", 0)
            await host.serve(a, 1)
            events = log.copy()
    assert apply(events, kept) == apply(events, {}) == {"a": 0, "changes": 1, "joins": 0, "stays": 0}
    assert joins_in(events) == ["a", "changes", "joins", "stays"]
    assert summary(events).count(("leaves", "left")) == 1
    assert summary(events)[-1] == ("a", 0)


@pytest.mark.parametrize("is_early", [True, False], ids=["before the start", "after it"])
@simulated(*RESTARTABLE)
async def test_renewed_join_and_leave_watches_report_the_downtime_once(host, is_early):
    def watch():
        a.watch_join_group("g", log.append)
        a.watch_leave_group("g", log.append)

    log = []
    async with host.open("peer") as peer:
        for name in ("leaves", "stays"):
            await peer.join_group("g", 0, create=True, member_id=name)
        async with host.open("a") as a:
            watch()
        await peer.leave_group("g", "leaves")
        await peer.join_group("g", 0, member_id="joins")
        if is_early:
            watch()
        async with host.enter(a.coordinator):
            await host.serve(a, 1)
            if not is_early:
                watch()
            await host.serve(a, 1)
    existing = [("stays", 0)] if is_early else []  # as any join watch that is added before a start
    assert summary(log) == [("leaves", "left"), ("joins", 0), *existing]


@on(Asyncio, Threads)
async def test_watch_that_is_added_after_each_start_reports_each_join_once(host):
    log = []
    (peer,) = await host.start("peer")
    await peer.join_group("g", 0, create=True)
    async with host.open("a") as a:
        pass
    for _ in range(2):
        log.clear()
        async with host.enter(a.coordinator) as a:
            await a.join_group("g", 0)
            a.watch_group("g", log.append)
            await peer.join_group("g", 0, member_id="last")
            await host.until(lambda: "last" in joins_in(log))
            assert joins_in(log) == ["a", "last", "peer"]
        await peer.leave_group("g", "last")
