"""What the watches of a restarted coordinator report. All times are virtual."""

from functools import partial

import pytest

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


def record(log, event):
    log.append(event)


@pytest.mark.parametrize(
    "callback_for",
    [lambda log: log.append, lambda log: lambda event: record(log, event), lambda log: partial(record, log)],
    ids=["method", "closure", "partial"],
)
@simulated("asyncio", "threads")
async def test_callback_that_is_added_again_replaces_only_its_own_watch(host, callback_for):
    first, second, third = [], [], []
    async with host.open("a") as a:
        a.watch_join_group("g", callback_for(first))
        a.watch_join_group("g", callback_for(second))
    a.watch_join_group("g", callback_for(third))
    a.watch_join_group("g", callback_for(second))
    async with host.enter(a.coordinator):
        a.watch_join_group("g", callback_for(first))
        await a.join_group("g", 0, create=True)
        await host.sleep(1)
    assert summary(first) == summary(second) == summary(third) == [("a", 0)]
