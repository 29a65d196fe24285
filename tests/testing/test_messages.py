"""`ask` and `answer` in programs that a schedule pauses, crashes and stops."""

from contextlib import suppress
from dataclasses import replace
from itertools import count

import pytest
import trio

from gossipgroups import Replies
from gossipgroups.testing import BadLines, Busy, Crash, Pause, Resume, Schedule, Start, Stop, Wait
from gossipgroups.testing.play import FORMATION_TIME
from tests.testing.programs import GROUP, LIBRARIES

pytestmark = pytest.mark.parametrize("backend", LIBRARIES)

ASKED_AT = 1.0
"""Seconds from the first step to the request."""


def now():
    return trio.current_time() - FORMATION_TIME


def ask_once(backend, handler, *steps):
    """Let "client" ask "server" during the steps. Return the replies and the time at which the call ended."""
    library, results = LIBRARIES[backend], []

    async def program(host):
        async with library.coordinator(host, "0.0.0.0:7946", "client:7946") as coordinator:
            await coordinator.join_group(GROUP, create=True)
            if host == "server":
                coordinator.answer(GROUP, "topic", handler)
            else:
                await library.sleep(ASKED_AT - now())
                results.append((await coordinator.ask(GROUP, "topic", to="server", timeout=20), now()))
            await library.Event().wait()

    Schedule(("client", "server"), steps).play(program, backend=backend, within=10)
    (result,) = results
    return result


def slow_handler(backend, records):
    """Return a handler that works for a second, and then cleans up for 0.1 s."""
    library = LIBRARIES[backend]

    async def clean_up():
        await library.sleep(0.1)
        records.append("cleaned up")

    async def handler(sender, value):
        records.append("started")
        try:
            await library.sleep(1)
            records.append("finished")
        finally:
            await library.uninterrupted(clean_up)
        return now()

    return handler


@pytest.mark.long
@pytest.mark.parametrize("fault", [Pause, Busy])
def test_handler_starts_only_after_its_process_resumes(backend, fault):
    calls = []
    steps = Wait(0.9), fault("server"), Wait(0.6), Resume("server")
    replies, _ = ask_once(backend, lambda sender, value: calls.append(now()), *steps)
    assert replies == Replies({"server": None}, {})
    assert len(calls) == 1  # although retransmissions have queued up
    assert calls[0] >= 1.5


@pytest.mark.long
@pytest.mark.parametrize("fault", [Pause, Busy])
def test_running_handler_is_suspended_with_its_process(backend, fault):
    steps = Wait(1.9), fault("server"), Wait(0.6), Resume("server")
    replies, _ = ask_once(backend, slow_handler(backend, []), *steps)
    assert replies.values == {"server": pytest.approx(2.6)}


@pytest.mark.long
@pytest.mark.parametrize("fault", [Pause, Busy])
def test_request_that_waits_for_a_stalled_process_is_lost_in_its_crash(backend, fault):
    records = []
    steps = Wait(0.9), fault("server"), Wait(0.6), Crash("server"), Start("server")
    replies, _ = ask_once(backend, slow_handler(backend, records), *steps)
    assert (replies, records) == (Replies({}, {"server": "gone"}), [])


@pytest.mark.parametrize("silent", [False, True])
def test_crashed_handler_cannot_finish(backend, silent):
    records = []
    replies, _ = ask_once(backend, slow_handler(backend, records), Wait(1.5), Crash("server", silent))
    assert (replies, records) == (Replies({}, {"server": "gone"}), ["started"])


@pytest.mark.parametrize("raises", [False, True])
def test_crashed_handler_cannot_reply_or_fail_the_test_while_it_is_unwound(backend, raises):
    async def handler(sender, value):
        with suppress(BaseException):
            await LIBRARIES[backend].Event().wait()
        if raises:
            raise LookupError

    replies, ended_at = ask_once(backend, handler, Wait(1.5), Crash("server", silent=True))
    assert replies == Replies({}, {"server": "gone"})
    assert ended_at > 2  # only the failure detector can end the call


def test_stop_lets_a_handler_finish(backend):
    records = []
    replies, _ = ask_once(backend, slow_handler(backend, records), Wait(1.5), Stop("server"))
    assert replies.values == {"server": pytest.approx(2.1, abs=0.01)}
    assert records == ["started", "finished", "cleaned up"]


@pytest.mark.long
@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("kind", [AssertionError, pytest.fail.Exception])
def test_handler_exception_fails_the_test(backend, is_async, kind):
    def fail(sender, value):
        raise kind("raised by the handler")

    async def fail_later(sender, value):
        await LIBRARIES[backend].sleep(0.1)
        fail(sender, value)

    with pytest.raises(kind, match="raised by the handler"):
        ask_once(backend, fail_later if is_async else fail)


@pytest.mark.long
def test_schedule_with_asks_repeats_exactly(backend):
    library = LIBRARIES[backend]

    def play(schedule):
        trace = []

        async def program(host):
            async def handler(sender, number):
                trace.append((now(), host, "started", sender, number))
                try:
                    await library.sleep(1.5)  # outlasts the call, so that a stop cancels several handlers
                finally:
                    trace.append((now(), host, "ended", sender, number))

            async with library.coordinator(host, "0.0.0.0:7946", "a:7946") as coordinator:
                coordinator.answer(GROUP, "slow", handler)
                coordinator.answer(GROUP, "fast", lambda sender, value: len(trace))
                await coordinator.join_group(GROUP, create=True)
                await library.sleep(max(0, -now()))
                for number in count():
                    for topic in ("slow", "fast"):
                        replies = await coordinator.ask(GROUP, topic, number, timeout=0.3)
                        trace.append((now(), host, replies))

        schedule.play(program, backend=backend, within=1)
        return trace

    steps = BadLines(0.1, 0.05), Pause("b"), Wait(1), Resume("b"), Stop("c"), Start("c"), Wait(2), Crash("b")
    schedule = Schedule(("a", "b", "c"), steps)
    trace = play(schedule)
    assert play(schedule) == trace
    assert play(replace(schedule, seed=1)) != trace
