"""`ask` and `answer`: where handlers run, what they may do, and how they fail."""

import asyncio
import sys
import threading
from contextvars import ContextVar

import pytest

import gossipgroups as gg
from tests.conformance.hosts import Asyncio, EventLoop, Host, Polled, Threads, on
from tests.support.waiting import LIMIT

MANY = 20
"""More handler calls than may run at once, unless they wait for their own `ask`."""


async def members_of_g(host, *names):
    members = await host.start(*names)
    for member in members:
        await member.join_group("g", create=True)
    return members


def ask(member, topic, value=None, to=None):
    return member.ask("g", topic, value, to=to, timeout=LIMIT)


@on(Host)
async def test_handlers_answer_with_or_without_waiting(host):
    async def at_once(sender, value):
        return ["at once", sender, value]

    async def later(sender, value):
        await host.sleep(0)
        return ["later", sender, value]

    a, b, c = await members_of_g(host, "a", "b", "c")
    a.answer("g", "t", lambda sender, value: ["plain", sender, value])
    b.answer("g", "t", host.native(at_once))
    c.answer("g", "t", host.native(later))
    for value in range(2):
        values = {"a": ["plain", "a", value], "b": ["at once", "a", value], "c": ["later", "a", value]}
        assert await ask(a, "t", value) == gg.Replies(values, {})


@on(Host)
async def test_handler_that_raises_or_was_removed_fails_only_that_request(host):
    @host.native
    async def invert(sender, value):
        return 1 / value

    a, b = await members_of_g(host, "a", "b")
    for member in (a, b):
        member.answer("g", "t", invert)
    a.answer("g", "t", None)
    assert await ask(a, "t", 0) == gg.Replies({}, {"a": "no handler", "b": "error"})
    assert [type(error) for error in await host.failures(1)] == [ZeroDivisionError]
    assert (await ask(a, "t", 2)).values == {"b": 0.5}


@on(Host)
async def test_handlers_run_in_the_hosts_thread_or_in_threads_of_their_own(host):
    (a,) = await members_of_g(host, "a")
    threads = []
    a.answer("g", "t", lambda sender, value: threads.append(threading.current_thread()))
    await ask(a, "t")
    if isinstance(host, EventLoop | Polled):
        assert threads == [threading.current_thread()]
    else:
        assert [thread.name for thread in threads] == ["gossipgroups-handler"]


@on(Host, but=Polled)
async def test_handlers_may_wait_for_their_own_requests(host):
    a, _ = members = await members_of_g(host, "a", "b")
    for member in members:

        async def forward(sender, value, member=member):
            return (await ask(member, "echo", value)).values

        member.answer("g", "echo", lambda sender, value: value)
        member.answer("g", "forward", host.native(forward))
    calls = [host.spawn(ask, a, "forward", number) for number in range(MANY)]
    for number, call in enumerate(calls):
        assert (await call.result()).values == {name: {"a": number, "b": number} for name in "ab"}


@on(EventLoop)
async def test_handlers_see_the_context_in_which_the_coordinator_started(host):
    variable = ContextVar("variable")
    variable.set("outer")
    (a,) = await members_of_g(host, "a")
    a.answer("g", "t", lambda sender, value: (variable.get(), variable.set("inner"))[0])
    for _ in range(2):
        assert (await ask(a, "t")).values == {"a": "outer"}


@on(Host, but=Polled)
async def test_stop_fails_the_open_requests_of_both_sides(host):
    @host.native
    async def wait(sender, value):
        senders.append(sender)
        await host.until(lambda: "released" in senders)

    (a,) = await host.start("a")
    senders = []
    async with host.open("b") as b:
        b.answer("g", "t", wait)
        await b.join_group("g", create=True)
        async with host.open("c") as c:
            from_a, from_c = host.spawn(ask, a, "t"), host.spawn(ask, c, "t")
            await host.until(lambda: len(senders) == 2)
        with pytest.raises(gg.CoordinatorClosed):
            await from_c.result()
    assert (await from_a.result()).failed == {"b": "gone"}
    senders.append("released")


@on(Threads, but=Polled)
async def test_handler_threads_survive_system_exit_and_end_with_the_coordinator(host):
    def exit_thread(sender, value):
        threads.append(threading.current_thread())
        sys.exit()

    threads = []
    async with host.open("a") as a:
        a.answer("g", "t", exit_thread)
        await a.join_group("g", create=True)
        for _ in range(2):
            assert (await ask(a, "t")).failed == {"a": "error"}
        assert [type(error) for error in await host.failures(2)] == [SystemExit] * 2
    await host.until(lambda: not any(thread.is_alive() for thread in threads))


@on(Threads)
async def test_async_handler_is_refused_and_a_returned_coroutine_is_an_error(host):
    (a,) = await members_of_g(host, "a")
    with pytest.raises(gg.InvalidValue, match="is async"):
        a.answer("g", "t", asyncio.sleep)
    a.answer("g", "t", lambda sender, value: asyncio.sleep(0))
    assert (await ask(a, "t")).failed == {"a": "error"}
    assert [type(error) for error in await host.failures(1)] == [gg.InvalidValue]


@on(Asyncio)
async def test_handler_that_awaits_a_cancelled_future_is_an_error(host, caplog):
    async def leak_cancellation(sender, value):
        future = asyncio.Future()
        future.cancel()
        await future

    (a,) = await members_of_g(host, "a")
    a.answer("g", "t", leak_cancellation)
    assert (await ask(a, "t")).failed == {"a": "error"}
    assert [type(error) for error in await host.failures(1)] == [asyncio.CancelledError]
    await host.until(lambda: [record.topic for record in caplog.records if record.exc_info] == ["t"])


@on(Asyncio)
async def test_handler_whose_task_the_application_cancels_is_not_an_error(host):
    async def wait(sender, value):
        tasks.append(asyncio.current_task())
        await host.forever()

    (a,) = await members_of_g(host, "a")
    tasks = []
    a.answer("g", "t", wait)
    call = host.spawn(ask, a, "t")
    await host.until(lambda: tasks)
    tasks[0].cancel()
    assert (await call.result()).failed == {"a": "gone"}
    assert tasks[0].cancelled()
