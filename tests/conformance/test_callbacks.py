"""Watches: what their callbacks receive, where they run, and what they may do."""

import asyncio
import sys
import threading
import types
from collections.abc import Coroutine
from contextvars import ContextVar

import anyio
import pytest

import gossipgroups as gg
from tests.conformance.hosts import CONFIG, Asyncio, EventLoop, Host, Polled, Threads, on


def joined(member, group="g"):
    return gg.MemberJoinedGroup(group, True, member)


def left(member, group="g"):
    return gg.MemberLeftGroup(group, True, member, "left")


def watch(member, callback, group="g"):
    member.watch_join_group(group, callback)
    member.watch_leave_group(group, callback)


def append_slowly(host, events):
    """Return a callback that waits before it appends its event."""

    async def append(event):
        await host.sleep(0)
        events.append(event)

    return host.native(append)


@on(Host)
async def test_watch_reports_exactly_the_subsequent_changes(host):
    a, b, _ = members = await host.start("a", "b", "observer")
    await a.join_group("g", create=True)
    logs = []
    for member in members:
        await member.settle()
        logs += [plain := [], slow := []]
        watch(member, plain.append)
        watch(member, append_slowly(host, slow))
    for count, operation in enumerate((b.join_group, a.leave_group, a.join_group, b.leave_group), 1):
        await operation("g")
        # Changes that converge together would be coalesced.
        await host.until(lambda count=count: all(len(log) >= count for log in logs))
    assert logs == [[joined("b"), left("a"), joined("a"), left("b")]] * 6


@on(Host)
async def test_watch_group_reports_the_members_and_then_every_change(host):
    a, b = await host.start("a", "b")
    await a.join_group("g", {"load": 1}, create=True)
    b.watch_group("g", lambda event: getattr(event, "capabilities", {}).clear())
    b.watch_group("g", callback := append_slowly(host, events := []))
    await host.until(lambda: events)
    await a.update_capabilities("g", {"load": 2})
    await host.until(lambda: len(events) == 2)
    await a.leave_group("g")
    await host.until(lambda: len(events) == 3)
    b.unwatch_group("g", callback)
    b.watch_group("g", append_slowly(host, later := []))
    await b.join_group("g", {})
    await host.until(lambda: later)
    found, updated = gg.MemberJoinedGroup("g", False, "a"), gg.MemberCapabilitiesUpdated("g", True, "a")
    assert (events, later) == ([found, updated, left("a")], [joined("b")])
    assert [event.capabilities for event in events[:2]] == [{"load": 1}, {"load": 2}]
    assert events[0].address == a.node.address
    with pytest.raises(gg.WatchCallbackNotFound):
        b.unwatch_group("g", callback)


@on(Host)
async def test_callback_with_wrong_parameters_is_refused(host):
    def on_change(group, member):
        pass

    (a,) = await host.start("a")
    for method in ("watch_group", "watch_join_group", "watch_leave_group"):
        getattr(a, method)("g", print)
        with pytest.raises(gg.InvalidValue, match="on_change has the wrong parameters"):
            getattr(a, method)("g", on_change)
        with pytest.raises(gg.WatchCallbackNotFound):
            getattr(a, f"un{method}")("g", on_change)
    with pytest.raises(gg.InvalidValue, match="would never run"):
        a.watch_group("g", lambda event: (yield))


@on(EventLoop)
async def test_generator_that_is_marked_as_a_coroutine_is_a_callback(host):
    @types.coroutine
    def note(event):
        members.append(event.member_id)
        yield from ()

    (a,), members = await host.start("a"), []
    a.watch_join_group("g", note)
    await a.join_group("g", create=True)
    await host.until(lambda: members == ["a"])


@on(Threads, but=Polled)
async def test_callback_that_outlasts_the_stop_is_reported_with_its_stack(host, caplog):
    @host.native
    async def linger(event):
        steps.append("waiting")
        await host.until(lambda: "released" in steps)

    steps = []
    async with host.open("a", config=CONFIG.but(leave_timeout=0.05)) as a:
        a.watch_group("g", linger)
        await a.join_group("g", create=True)
        await host.until(lambda: steps)
    steps.append("released")
    assert "in linger" in caplog.text


@on(Host)
async def test_watch_can_precede_its_group_and_ignores_others(host):
    a, b = await host.start("a", "b")
    b.watch_join_group("g", (events := []).append)
    await a.join_group("other", create=True)
    await a.join_group("g", create=True)
    await host.until(lambda: events)
    assert events == [joined("a")]


@on(Host)
async def test_change_in_flight_during_watch_is_reported_once(host):
    a, b = await host.start("a", "b")
    await a.create_group("g")
    for turns in range(6):
        change = host.spawn(a.leave_group if turns % 2 else a.join_group, "g")
        for _ in range(turns):
            await host.sleep(0)
        before = await b.get_members("g")
        b.watch_leave_group("g", (events := []).append)
        b.watch_join_group("g", events.append)
        after = await b.get_members("g")
        await change.result()
        await b.settle()
        await b.join_group("g")
        await host.until(lambda events=events: joined("b") in events)
        reported = [left("a") if turns % 2 else joined("a"), joined("b")]
        if before != after:  # the change arrived while the watches were added
            assert events in (reported, reported[1:])
        else:
            assert events == reported[("a" in before) != turns % 2 :]
        b.unwatch_join_group("g", events.append)
        b.unwatch_leave_group("g", events.append)
        await b.leave_group("g")


@on(Host)
async def test_unwatch_removes_one_registration(host):
    (a,) = await host.start("a")
    twice, witness = [], []
    for _ in range(2):
        a.watch_join_group("g", twice.append)
    watch(a, witness.append)
    for unwatch, group in ((a.unwatch_leave_group, "g"), (a.unwatch_join_group, "other")):
        with pytest.raises(gg.WatchCallbackNotFound, match=repr(group)):
            unwatch(group, twice.append)
    for count in (2, 4):
        a.unwatch_join_group("g", twice.append)
        await a.join_group("g", create=True)
        await a.leave_group("g")
        await host.until(lambda count=count: len(witness) == count)
        assert twice == [joined("a")]
    with pytest.raises(gg.WatchCallbackNotFound):
        a.unwatch_join_group("g", twice.append)


@on(Host)
async def test_callbacks_run_in_the_hosts_thread_or_in_one_of_their_own(host):
    (a,) = await host.start("a")
    threads = []
    for group in "gh":
        watch(a, lambda event: threads.append(threading.get_ident()), group)
        await a.join_group(group, create=True)
        await a.leave_group(group)
    await host.until(lambda: len(threads) == 4)
    (thread,) = set(threads)
    assert (thread == threading.get_ident()) is isinstance(host, EventLoop | Polled)


@on(Host)
async def test_snapshot_is_updated_before_events_are_delivered(host):
    @host.native
    async def read_members(event):
        seen.append(await b.get_members("g"))

    a, b = await host.start("a", "b")
    seen = []
    watch(b, read_members)
    async with b.events("g") as events:
        await a.create_group("g")
        assert await host.next(events) == gg.GroupCreated("g", True)
        assert await b.get_groups() == {"g"}
    await a.join_group("g")
    await host.until(lambda: seen)
    await a.leave_group("g")
    await host.until(lambda: len(seen) == 2)
    assert seen == [{"a"}, set()]


@on(Host)
async def test_any_method_can_be_called_inside_a_callback(host):
    @host.native
    async def on_join(event):
        b.unwatch_join_group("g", on_join)  # which must not interrupt this call
        seen.append(await b.get_members("g"))
        b.watch_join_group("echo", later.append)
        b.watch_leave_group("g", later.append)
        seen.append(await b.join_group("echo", create=True))
        await b.update_capabilities("echo", event.member_id)
        seen.append(await a.get_member_capabilities("echo", "b"))
        await b.leave_group("g", event.member_id)
        async with b.events("echo") as events:
            await b.leave_group("echo")
            seen.append(await host.next(events))
        seen.append(await b.delete_group("echo"))

    a, b = await host.start("a", "b")
    seen, later = [], []
    b.watch_join_group("g", on_join)
    await a.join_group("g", create=True)
    await host.until(lambda: len(seen) == 5 and len(later) == 2)
    assert later == [joined("b", "echo"), left("a")]
    await a.join_group("g")
    await a.leave_group("g")
    await host.until(lambda: len(later) == 3)
    assert seen == [{"a"}, True, "a", left("b", "echo"), True]


@on(Host)
async def test_callback_may_return_a_request(host):
    a, b = await host.start("a", "b")
    asked = []
    b.answer("g", "hello", lambda sender, value: asked.append((sender, value)))
    a.watch_join_group("g", lambda event: a.coordinator.ask("g", "hello", event.member_id, to="b"))
    await b.join_group("g", create=True)
    await host.until(lambda: asked)
    await a.join_group("g")
    await host.until(lambda: len(asked) == 2)
    assert asked == [("a", "b"), ("a", "a")]


@pytest.mark.parametrize("waits", [False, True], ids=["at once", "after a wait"])
@on(Host)
async def test_callback_exception_is_reported_and_isolated(host, waits, caplog):
    def fail(event):
        raise LookupError(event.member_id)

    @host.native
    async def fail_later(event):
        await host.sleep(0)
        fail(event)

    a, b = await host.start("a", "b")
    b.watch_join_group("g", fail_later if waits else fail)
    b.watch_join_group("g", (events := []).append)
    for member in (a, b):
        await member.join_group("g", create=True)
        assert repr(await host.failures(1)) == repr([LookupError(member.member_id)])
    await host.until(lambda: len(events) == 2)
    if not isinstance(host, Polled):  # where `run_callbacks` raises instead
        await host.until(lambda: caplog.text.count("failed on") == 2)
        for record, name in zip([each for each in caplog.records if each.exc_info], "ab", strict=True):
            assert record.levelname == "ERROR"
            assert "<locals>.fail" in record.getMessage()
            assert repr(name) in record.getMessage()


@on(Host)
async def test_callback_that_uses_another_stopped_coordinator_is_reported(host):
    async with host.open("other") as other:
        pass

    @host.native
    async def join_there(event):
        await other.join_group("g")

    (a,) = await host.start("a")
    a.watch_join_group("g", join_there)
    await a.join_group("g", create=True)
    (error,) = await host.failures(1)
    assert isinstance(error, gg.CoordinatorClosed)
    assert "has stopped" in str(error) or "is not started" in str(error)


@on(Host, but=Polled)
async def test_waiting_callback_does_not_stall_the_protocol(host):
    @host.native
    async def wait(event):
        steps.append("waiting")
        await host.until(lambda: "released" in steps)

    a, b = await host.start("a", "b")
    steps = []
    b.watch_join_group("g", wait)
    await a.join_group("g", create=True)
    await host.until(lambda: steps)
    assert await b.join_group("g") is True
    assert await a.get_members("g") == {"a", "b"}
    assert steps == ["waiting"]
    b.unwatch_join_group("g", wait)
    assert await b.leave_group("g") is True
    steps.append("released")


@on(EventLoop)
async def test_async_callback_runs_sequentially_and_delays_only_itself(host):
    async def slow(event):
        started.append(event)
        await host.until(lambda: is_released)
        ended.append(event)
        raise LookupError

    (a,) = await host.start("a")
    started, ended, plain, is_released = [], [], [], False
    a.watch_join_group("g", slow)
    a.watch_join_group("g", append_slowly(host, plain))
    for _ in range(3):
        await a.join_group("g", create=True)
        await a.leave_group("g")
    await host.until(lambda: len(plain) == 3)
    assert (started, ended) == ([joined("a")], [])
    is_released = True
    assert [type(error) for error in await host.failures(3)] == [LookupError] * 3
    assert ended == plain


@on(EventLoop)
async def test_async_callback_that_never_suspends_runs_for_each_event(host):
    async def append(event):
        events.append(event)

    (a,) = await host.start("a")
    events = []
    a.watch_join_group("g", append)
    for count in (1, 2, 3):
        await a.join_group("g", create=True)
        await host.until(lambda count=count: len(events) == count)
        await a.leave_group("g")


class WrappedCoroutine(Coroutine):
    """A coroutine object that is not native, like the result of aiohttp's `session.post(url)`."""

    def __init__(self, coroutine):
        self._coroutine = coroutine

    def send(self, value):
        return self._coroutine.send(value)

    def throw(self, *error):
        return self._coroutine.throw(*error)

    def __await__(self):
        return self._coroutine.__await__()


class Query:
    """An awaitable that is no coroutine, and does nothing until it is awaited, as in asynchronous ORMs."""

    def __init__(self, coroutine):
        self._coroutine = coroutine

    def __await__(self):
        return self._coroutine.__await__()


class CancellableQuery(Query):
    def cancel(self):
        self._coroutine.close()


@on(EventLoop)
async def test_task_that_a_callback_starts_is_not_awaited(host):
    async def follow(event):
        followed.append(event.member_id)
        await anyio.sleep_forever()

    def start_task(event):
        return tasks.start_soon(follow, event) if isinstance(event, gg.MemberJoinedGroup) else None

    (a,) = await host.start("a")
    followed = []
    async with anyio.create_task_group() as tasks:
        a.watch_group("g", start_task)
        for member in "xyz":
            await a.join_group("g", member_id=member, create=True)
        await host.until(lambda: sorted(followed) == list("xyz"))
        tasks.cancel_scope.cancel()


@on(EventLoop)
async def test_awaitable_with_a_field_named_done_is_awaited(host):
    async def note():
        notes.append("awaited")

    def make_query(event):
        query = Query(note())
        query.done = False
        return query

    (a,) = await host.start("a")
    notes = []
    a.watch_join_group("g", make_query)
    await a.join_group("g", create=True)
    await host.until(lambda: notes == ["awaited"])


@pytest.mark.parametrize("wrap", [WrappedCoroutine, Query, CancellableQuery])
@on(EventLoop)
async def test_callback_handler_and_job_may_return_any_awaitable(host, wrap):
    async def note(value):
        await host.sleep(0)
        notes.append(value)
        return value

    (a,) = await host.start("a")
    notes = []
    a.watch_join_group("g", lambda event: wrap(note("callback")))
    a.answer("g", "t", lambda sender, value: wrap(note("handler")))
    await a.join_group("g", create=True)
    await host.until(lambda: notes == ["callback"])
    assert (await a.ask("g", "t", timeout="1m")).values == {"a": "handler"}
    assert await host.run_in_one(a, "g", lambda: wrap(note("job"))) == "job"


@on(Host)
async def test_context_variables_of_one_call_reach_no_other(host):
    def note(*arguments):
        seen.append(variable.get())
        variable.set("leaked")

    async def note_later(event):
        await host.sleep(0.01)  # so that the next calls are queued or held
        note()

    variable, seen = ContextVar("variable", default=None), []
    (a,) = await host.start("a")
    watch(a, note)
    watch(a, host.native(note_later))
    a.answer("g", "t", note)
    for _ in range(2):
        await a.join_group("g", create=True)
        assert (await a.ask("g", "t", timeout="1m")).values == {"a": None}
        await a.leave_group("g")
    await host.until(lambda: len(seen) == 10)
    assert {*seen, variable.get()} == {None}


@on(Asyncio)
async def test_task_that_a_callback_returns_outlives_the_coordinator(host):
    def spawn(event):
        tasks.append(asyncio.create_task(release.wait()))
        return tasks[-1]

    tasks, release = [], asyncio.Event()
    async with host.open("a") as a:
        a.watch_join_group("g", spawn)
        await a.join_group("g", create=True)
        await host.until(lambda: tasks)
    release.set()
    assert await asyncio.gather(*tasks) == [True]


@on(Asyncio)
async def test_watch_survives_a_callback_that_awaits_a_cancelled_task(host):
    async def wait_for_another(event):
        other = asyncio.create_task(host.forever())
        other.cancel()
        await other

    (a,) = await host.start("a")
    a.watch_join_group("g", wait_for_another)
    for _ in range(3):
        await a.join_group("g", create=True)
        await a.leave_group("g")
    assert [type(error) for error in await host.failures(3)] == [asyncio.CancelledError] * 3


@on(EventLoop)
def test_system_exit_in_a_callback_ends_the_program(host):
    async def main():
        (a,) = await host.start("a")
        a.watch_join_group("g", lambda event: sys.exit(3))
        await a.join_group("g", create=True)
        await host.forever()

    with pytest.raises(SystemExit, match="3"):
        host.run(main)


@on(Threads, but=Polled)
async def test_system_exit_in_a_callback_does_not_end_its_thread(host):
    (a,) = await host.start("a")
    a.watch_join_group("g", lambda event: sys.exit(3))
    a.watch_join_group("g", (events := []).append)
    await a.join_group("g", create=True)
    await host.until(lambda: events)
    assert [type(error) for error in await host.failures(1)] == [SystemExit]


@on(Threads)
async def test_async_callback_is_refused_and_a_returned_coroutine_is_reported(host):
    async def never_awaited(event):
        events.append("async")

    def disguised(event):
        return never_awaited(event)

    (a,) = await host.start("a")
    with pytest.raises(gg.InvalidValue, match=r"never_awaited.* is async; pass a synchronous function"):
        a.watch_join_group("g", never_awaited)
    a.watch_join_group("g", disguised)
    a.watch_join_group("g", (events := []).append)
    await a.join_group("g", create=True)
    await host.until(lambda: events)
    assert events == [joined("a")]
    (message,) = await host.failures(1)
    assert "disguised" in message
    assert "synchronous functions" in message
