"""Callbacks that take long or never end: their order, the stop, and the warnings. All times are virtual."""

import asyncio
import threading
from contextlib import suppress

import pytest
import trio

import gossipgroups as gg
from gossipgroups.api.callbacks import awaiting
from gossipgroups.testing import Crash, Pause, Resume, Schedule, Wait
from tests.conformance.virtual import hosts, simulated

LOOPS = ("trio", "asyncio")
JOIN, UPDATE, LEAVE = gg.MemberJoinedGroup, gg.MemberCapabilitiesUpdated, gg.MemberLeftGroup


def slowly(host, seconds, log):
    async def handle(event):
        await host.sleep(seconds)
        log.append(event)

    return host.native(handle)


def kinds(log):
    return [type(event) for event in log]


async def join_and_leave(member, times=1):
    for _ in range(times):
        await member.join_group("g", create=True)
        await member.leave_group("g")


@pytest.mark.long
@simulated(*LOOPS)
async def test_long_queue_that_makes_progress_keeps_its_order(host, caplog):
    async with host.open("a") as a:
        a.watch_join_group("g", slowly(host, 9, log := []))
        a.watch_leave_group("g", log.append)
        await join_and_leave(a, 4)
        await host.sleep(40)
    assert kinds(log) == [JOIN, LEAVE] * 4
    assert [record.why for record in caplog.records] == ["is still held back"]


@simulated(*LOOPS)
async def test_leave_does_not_wait_for_the_joins_of_other_members(host):
    async with host.open("a") as a:
        a.watch_join_group("g", slowly(host, 2, log := []))
        a.watch_leave_group("g", log.append)
        for member in "stuvwxyz":
            await a.join_group("g", create=True, member_id=member)
        await a.leave_group("g", "z")
        await a.leave_group("g", "y")
        await host.sleep(17)
        assert "".join(event.member_id for event in log) == "szztyyuvwx"
    assert kinds(log[1:3]) == [JOIN, LEAVE]


@simulated(*LOOPS)
async def test_flapping_member_does_not_starve_the_joins_of_others(host):
    async with host.open("a") as a:
        a.watch_join_group("g", slowly(host, 1, log := []))
        a.watch_leave_group("g", repr)
        for member in "xyz":
            await a.join_group("g", create=True, member_id=member)
        await join_and_leave(a, 20)
        await host.sleep(5.5)
        assert "".join(event.member_id for event in log) == "xayaz"


@simulated(*LOOPS)
async def test_call_that_many_leaves_overtake_is_reported_once(host, caplog):
    async with host.open("a") as a:
        a.watch_join_group("g", slowly(host, 1000, []))
        a.watch_leave_group("g", (log := []).append)
        for member in "wxyz":
            await a.join_group("g", create=True, member_id=member)
            await a.leave_group("g", member)
        await host.sleep(70)
        assert len(log) == 4
    assert caplog.text.count("out of order") == 1


@pytest.mark.parametrize("method", ["watch_group", "watch_join_group"])
@simulated("asyncio")
async def test_cancelling_the_task_of_a_call_affects_no_other_call(host, method, caplog):
    async def connect(event):
        tasks.append(asyncio.current_task())
        await asyncio.sleep(2)
        connected.append(event.member_id)

    tasks, connected = [], []
    async with host.open("a") as a:
        getattr(a, method)("g", connect)
        for member in "xyz":
            await a.join_group("g", create=True, member_id=member)
        for _ in range(5):
            await host.sleep(1)
            tasks[0].cancel()
        await host.sleep(0.1)
    assert (connected, caplog.messages) == (["y", "z"], [])


@simulated("asyncio")
async def test_backlog_of_calls_that_never_suspend_takes_few_iterations_of_the_loop(host):
    async def note(event):
        await release.wait()
        tasks.add(asyncio.current_task())

    release, tasks = asyncio.Event(), set()
    async with host.open("a") as a:
        a.watch_join_group("g", note)
        await asyncio.gather(*(a.join_group("g", create=True, member_id=str(n)) for n in range(100)))
        await host.sleep(1)
        release.set()
        for _ in range(10):
            await asyncio.sleep(0)
        assert len(tasks) == 100


@simulated("asyncio")
async def test_no_call_starts_after_the_program_has_cancelled_all_tasks(host):
    async with host.open("a") as a:
        before = asyncio.all_tasks()
        a.watch_join_group("g", slowly(host, 100, []))
        for member in "xyz":
            await a.join_group("g", create=True, member_id=member)
        await host.sleep(1)
        for task in asyncio.all_tasks() - before:
            task.cancel()
        await host.sleep(1)
        assert asyncio.all_tasks() == before


@simulated("asyncio")
async def test_cancellation_that_a_call_has_handled_does_not_reach_the_next(host, monkeypatch):
    async def connect(event):
        log.append(event.member_id)
        if event.member_id == "x":
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(1)
            await asyncio.sleep(1)
        else:
            (previous := asyncio.Future()).cancel()
            await previous

    monkeypatch.setattr("gossipgroups.api.callbacks.dispatcher.report_error", (errors := []).append)
    log = []
    async with host.open("a") as a:
        a.watch_join_group("g", connect)
        for member in "xyz":
            await a.join_group("g", create=True, member_id=member)
        await host.sleep(2)
    assert (log, kinds(errors)) == (["x", "y", "z"], [asyncio.CancelledError] * 2)


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "order"), [(30, [JOIN, LEAVE]), (70, [LEAVE, JOIN])])
@simulated(*LOOPS)
async def test_slow_call_keeps_the_order_of_other_members_for_a_minute(host, seconds, order):
    async with host.open("a") as a:
        a.watch_leave_group("g", (log := []).append)
        a.watch_join_group("g", lambda event: slowly(host, seconds * (event.member_id != "a"), log)(event))
        await a.join_group("g", create=True, member_id="slow")
        await join_and_leave(a)
        await host.sleep(seconds + 1)
        assert kinds(event for event in log if event.member_id == "a") == order


@simulated(*LOOPS)
async def test_stop_delivers_a_held_leave_after_the_cleanup_of_its_join(host):
    async def connect(event):
        try:
            await host.sleep(5)
        finally:
            log.append(event)

    async with host.open("a") as a:
        a.watch_join_group("g", connect)
        a.watch_leave_group("g", (log := []).append)
        await join_and_leave(a)
        await host.sleep(1)
    assert kinds(log) == [JOIN, LEAVE]


@simulated("asyncio")
async def test_cancelled_error_of_a_held_callback_does_not_end_another_watch(host, monkeypatch):
    def fail(event):
        raise asyncio.CancelledError

    monkeypatch.setattr("gossipgroups.api.callbacks.dispatcher.report_error", (errors := []).append)
    async with host.open("a") as a:
        a.watch_join_group("g", slowly(host, 1, log := []))
        a.watch_leave_group("g", fail)
        await join_and_leave(a)
        await a.join_group("g", member_id="next")
        await host.sleep(3)
        a.unwatch_leave_group("g", fail)
    assert (kinds(log), kinds(errors)) == ([JOIN, JOIN], [asyncio.CancelledError])


@simulated("threads")
async def test_slow_callback_that_holds_up_nothing_is_not_reported(host, caplog):
    async with host.open("a") as a:
        a.watch_join_group("g", repr)
        a.watch_leave_group("g", slowly(host, 30, log := []))
        await join_and_leave(a)
        await host.sleep(40)
    assert (kinds(log), caplog.messages) == ([LEAVE], [])


@simulated(*LOOPS)
async def test_held_leave_delays_neither_other_members_nor_watch_group(host):
    async with host.open("a") as a, host.open("b") as b:
        await b.join_group("g", create=True)
        a.watch_join_group("g", slowly(host, 5, []))
        a.watch_leave_group("g", slowly(host, 0, leaves := []))
        a.watch_group("g", (log := []).append)
        await join_and_leave(a)
        await b.leave_group("g")
        await host.sleep(1)
        assert ([event.member_id for event in leaves], len(log)) == (["b"], 4)
        await host.sleep(5)
        assert [event.member_id for event in leaves] == ["b", "a"]


@simulated(*LOOPS)
async def test_callback_that_waits_for_the_opposite_event_gets_it_with_a_warning(host, caplog):
    async def wait_for_leave(event):
        while not log:
            await host.sleep(0.1)
        log.append(event)

    async with host.open("a") as a:
        a.watch_join_group("g", wait_for_leave)
        a.watch_leave_group("g", (log := []).append)
        await join_and_leave(a)
        await host.sleep(9.9)
        assert log == []
        await host.sleep(1)
    (record,) = caplog.records
    assert kinds(log) == [LEAVE, JOIN]
    assert "out of order" in record.message
    assert "in wait_for_leave" in record.stack


@pytest.mark.long
@hosts(*LOOPS, "threads")
def test_process_pause_is_not_blamed_on_a_callback(host, caplog):
    async def program(name):
        @host.native
        async def connect(event):
            for _ in range(8):
                await host.sleep(1)
            log.append(event)

        async with host.open(name) as a, host.open("peer"):
            a.watch_join_group("g", connect)
            a.watch_leave_group("g", log.append)
            await join_and_leave(a)
            await host.sleep(1e6)

    log = []
    schedule = Schedule(("a",), (Pause("a"), Wait(60), Resume("a"), Wait(10), Crash("a")))
    host.play(schedule, program, within=1)
    assert kinds(log) == [JOIN, LEAVE]
    assert "callback" not in caplog.text


@simulated(*LOOPS)
async def test_unwatch_releases_the_events_that_wait_for_its_queue(host):
    async with host.open("a") as a, host.open("b") as b:
        a.watch_join_group("g", on_join := slowly(host, 3, log := []))
        a.watch_leave_group("g", log.append)
        await b.join_group("g", create=True)
        await a.settle()
        await join_and_leave(a)
        a.unwatch_join_group("g", on_join)
        await host.sleep(4)
        assert [(type(event), event.member_id) for event in log] == [(JOIN, "b"), (LEAVE, "a")]


@pytest.mark.long
@pytest.mark.parametrize("method", ["watch_group", "watch_join_group"])
@simulated()
async def test_callback_that_holds_up_events_is_reported_once(host, method, caplog):
    async with host.open("a") as a:
        getattr(a, method)("g", slowly(host, 40, []))
        await join_and_leave(a)
        if method == "watch_join_group":
            await a.join_group("g")
        await host.serve(a, 90)
    (record,) = caplog.records  # the second call holds up nothing
    assert "has held up later events" in record.message
    assert (record.callback, record.member_id) == ("slowly.<locals>.handle", "a")
    assert f"{__file__}:" in record.stack


@pytest.mark.long
@simulated()
async def test_watch_group_gets_net_updates_after_an_overflow(host, caplog):
    async with host.open("a") as a:
        a.coordinator._callbacks._limit = 3
        await a.join_group("g", 0, create=True)
        a.watch_group("g", slowly(host, 5, log := []))
        for load in range(1, 13):
            await a.update_capabilities("g", load)
        await host.serve(a, 30)
        assert kinds(log) in [[JOIN] + [UPDATE] * count for count in range(1, 5)]
        assert log[-1].capabilities == 12
    assert "net changes" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("slow", [JOIN, LEAVE], ids=["join", "leave"])
@simulated(*LOOPS)
async def test_join_and_leave_watches_get_net_changes_after_an_overflow(host, slow, monkeypatch, caplog):
    async def note(event):
        while isinstance(event, slow) and is_blocked:
            await host.sleep(0.5)
        latest[event.member_id] = type(event)

    monkeypatch.setattr(awaiting, "MAX_QUEUED_EVENTS", 2)
    is_blocked, latest = True, {}
    async with host.open("a") as a:
        a.watch_join_group("g", note)
        a.watch_leave_group("g", note)
        for member in "stuvwxyz":
            await a.join_group("g", create=True, member_id=member)
        for member in "stuvwxy":
            await a.leave_group("g", member)
        for member in "sx":
            await a.join_group("g", member_id=member)
        is_blocked = False
        await host.sleep(5)
        assert {member for member, kind in latest.items() if kind is JOIN} == set("sxz")
    assert caplog.text.count("only net changes") == 1


@simulated("asyncio")
async def test_only_as_many_events_are_deferred_as_a_group_has_members(host, monkeypatch, caplog):
    monkeypatch.setattr(awaiting, "MAX_QUEUED_EVENTS", 1)
    monkeypatch.setattr(awaiting, "MAX_MEMBERS", 1)
    async with host.open("a") as a:
        a.watch_leave_group("g", slowly(host, 2, log := []))
        for member in "wxyz":
            await a.join_group("g", create=True, member_id=member)
            await a.leave_group("g", member)
        await host.sleep(9)
    assert [event.member_id for event in log] == list("wxy")
    assert caplog.text.count("dropped") == 1


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "ends_in_time"), [(1, True), (100, False)])
@simulated("threads", "polled")
async def test_stop_waits_a_limited_time_for_the_running_callback(host, seconds, ends_in_time, caplog):
    async with host.open("a") as a:
        a.watch_group("g", slowly(host, seconds, log := []))
        await join_and_leave(a)
        if host.kind == "polled":
            threading.Thread(target=a.run_callbacks).start()
        await host.sleep(0.1)
    assert kinds(log) == [JOIN] * ends_in_time
    assert ["in handle" in record.stack for record in caplog.records] == [True] * (not ends_in_time)
    await host.sleep(2 * seconds)
    assert kinds(log) == [JOIN], "no further callback starts"


@simulated("threads")
async def test_block_waits_for_a_callback_that_has_stopped_its_coordinator(host, caplog):
    @host.native
    async def stop(event):
        a.stop()
        await host.sleep(1)
        log.append(event)

    log = []
    async with host.open("a") as a:
        await a.join_group("g", create=True)
        a.watch_group("g", stop)
        await a.wait_stopped()
    assert (kinds(log), caplog.messages) == ([JOIN], [])


@simulated("trio")
async def test_shielded_callback_that_delays_the_stop_is_reported(host, caplog):
    async def linger(event):
        with trio.CancelScope(shield=True):
            await trio.sleep(100)

    async with host.open("a") as a:
        a.watch_group("g", linger)
        await a.join_group("g", create=True)
        await host.sleep(1)
    assert ["in linger" in record.stack for record in caplog.records] == [True]
