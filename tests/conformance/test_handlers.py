"""`ask` and `answer`: where handlers run, what they may do, and how they fail."""

import asyncio
import sys
import threading
from contextvars import ContextVar

import pytest

import gossipgroups as gg
from gossipgroups.runtime.ask.routing import STOPPING
from tests.conformance.hosts import CONFIG, Asyncio, EventLoop, Host, Polled, Threads, on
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


@pytest.mark.long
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


async def begin(host, member, topic, value):
    """Start a call, which reaches its recipients before any later one."""
    if isinstance(host, Threads):
        return host.spawn(host.result, member.coordinator.ask("g", topic, value, timeout=LIMIT))

    async def call():
        begun.append(True)
        return await ask(member, topic, value)

    begun = []
    task = host.spawn(call)
    await host.until(lambda: begun)
    return task


class Gate:
    """A handler that waits until its value is in `released`, and then returns it."""

    def __init__(self, host):
        async def wait(sender, value):
            self.started.append(value)
            await host.until(lambda: value in self.released)
            return value

        self.started, self.released, self.handler = [], set(), host.native(wait)


@on(Host, but=Polled)
async def test_stop_answers_accepted_requests_and_refuses_new_ones(host):
    async def release_during_the_stop():
        while not (refused := await ask(a, "echo")).failed:
            await host.sleep(0)
        gate.released.update(range(3))
        return refused

    (a,), gate = await host.start("a"), Gate(host)
    async with host.open("b") as b:
        b.answer("g", "t", gate.handler, concurrency=2)
        b.answer("g", "echo", lambda sender, value: value)
        await b.join_group("g", create=True)
        calls = [await begin(host, a, "t", number) for number in range(3)]
        await host.until(lambda: len(gate.started) == 2)
        await ask(a, "echo")
        latecomer = host.spawn(release_during_the_stop)
    assert [(await call.result()).values for call in calls] == [{"b": number} for number in range(3)]
    refused = await latecomer.result()
    assert (refused.failed, refused.details) == ({"b": "gone"}, {"b": STOPPING.decode()})


@on(Host, but=Polled)
async def test_stop_gives_up_on_a_handler_after_the_drain_timeout(host, caplog):
    (a,), gate = await host.start("a"), Gate(host)
    async with host.open("b", config=CONFIG.but(drain_timeout=0.05)) as b:
        b.answer("g", "t", gate.handler)
        await b.join_group("g", create=True)
        async with host.open("c") as c:
            from_a, from_c = host.spawn(ask, a, "t"), host.spawn(ask, c, "t")
            await host.until(lambda: len(gate.started) == 2)
        with pytest.raises(gg.CoordinatorClosed):
            await from_c.result()
    assert (await from_a.result()).failed == {"b": "gone"}
    await host.until(lambda: "raise drain_timeout" in caplog.text)
    gate.released.add(None)


@on(Host, but=Polled)
async def test_stop_does_not_wait_for_a_request_that_has_expired(host):
    gate = Gate(host)
    async with host.open("a") as a:
        a.answer("g", "t", gate.handler)
        await a.join_group("g", create=True)
        while not gate.started:
            assert (await a.ask("g", "t", timeout=0.05)).failed
    gate.released.add(None)


@on(Polled)
async def test_stop_refuses_the_requests_that_wait_for_a_poll(host):
    (a,), calls = await host.start("a"), []
    async with host.open("b") as b:
        b.answer("g", "t", lambda sender, value: calls.append(value))
        await b.join_group("g", create=True)
        request = a.coordinator.ask("g", "t", timeout=LIMIT)
        a.coordinator.ask("g", "other", timeout=LIMIT).get()  # requests arrive in order
    assert (request.get().details, calls) == ({"b": STOPPING.decode()}, [])


@on(Threads, Asyncio)
async def test_handler_that_stops_its_coordinator_does_not_wait_for_itself(host):
    async def stop(sender, value):
        try:
            await b.coordinator.__aexit__() if isinstance(host, Asyncio) else b.stop()
        finally:
            phases.append(b.phase)

    (a,), phases = await host.start("a"), []
    async with host.open("b") as b:
        b.answer("g", "t", host.native(stop))
        await b.join_group("g", create=True)
        assert (await a.ask("g", "t", timeout=10 * LIMIT)).failed == {"b": "gone"}
        await host.until(lambda: phases == ["stopped"])


@on(Host, but=Polled)
async def test_member_that_leaves_the_group_answers_what_it_has_accepted(host):
    (a, b), gate = await members_of_g(host, "a", "b"), Gate(host)
    b.answer("g", "t", gate.handler)
    call = host.spawn(ask, a, "t", 1, "b")
    await host.until(lambda: gate.started)
    assert await b.leave_group("g")
    gate.released.add(1)
    assert (await call.result()).values == {"b": 1}


@on(Host, but=Polled)
async def test_hung_calls_lose_their_slots_to_new_requests(host):
    gate = Gate(host)
    async with host.open("a", config=CONFIG.but(drain_timeout=0.05)) as a:
        a.answer("g", "t", gate.handler, concurrency=1)
        await a.join_group("g", create=True)
        while not gate.started:
            assert (await a.ask("g", "t", "hangs", timeout=0.05)).failed
        gate.released.add("works")
        assert (await ask(a, "t", "works")).values == {"a": "works"}
    gate.released.add("hangs")


@on(Host)
async def test_failures_come_with_details(host):
    a, b, c = await members_of_g(host, "a", "b", "c")
    a.answer("g", "t", lambda sender, value: {}["secret"])
    b.answer("g", "t", lambda sender, value: bytes(2000))
    c.answer("g", "t", lambda sender, value: object())
    replies = await ask(a, "t")
    assert replies == gg.Replies({}, dict.fromkeys("abc", "error"))
    assert replies.details == {
        "a": "the handler raised KeyError",
        "b": "the reply has 2003 bytes, the limit is 1024",
        "c": "the reply cannot be encoded",
    }
    await host.failures(3)


@on(Host, but=Polled)
async def test_call_with_first_does_not_wait_for_a_slow_member(host):
    (a, b), gate = await members_of_g(host, "a", "b"), Gate(host)
    a.answer("g", "t", lambda sender, value: value)
    b.answer("g", "t", gate.handler)
    assert await a.ask("g", "t", 1, first=1, timeout=10 * LIMIT) == gg.Replies({"a": 1}, {"b": "timeout"})
    await host.until(lambda: gate.started)
    gate.released.add(1)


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
