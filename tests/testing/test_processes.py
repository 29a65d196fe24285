"""Stopping, crashing and pausing simulated programs, and the errors that fail a run."""

import asyncio
import gc
import signal
import sys
from contextlib import asynccontextmanager, suppress

import anyio
import pytest
import trio

from gossipgroups import get_coordinator
from gossipgroups.process.logs import report_error
from gossipgroups.testing import Busy, Crash, Pause, Resume, Schedule, SimulatedNetwork, Start, Stop, Wait
from tests.testing.programs import GROUP, LIBRARIES

both_backends = pytest.mark.parametrize("backend", LIBRARIES)


def play(program, *steps, backend="asyncio", within=1, seed=0, **checks):
    Schedule(("alpha",), steps, seed).play(program, backend=backend, within=within, **checks)


def saving_program(backend, records, seconds):
    """Return a program whose cleanup takes `seconds`."""
    library = LIBRARIES[backend]

    async def save():
        await library.sleep(seconds)
        records.append("saved")

    async def program(host):
        records.append("started")
        try:
            await library.Event().wait()
        finally:
            await library.uninterrupted(save)

    return program


# Stop.


@both_backends
def test_restart_waits_for_a_long_cleanup(backend):
    records = []
    play(saving_program(backend, records, 300), Stop("alpha"), Start("alpha"), Wait(400), backend=backend)
    assert records == ["started", "saved", "started", "saved"]


@both_backends
@pytest.mark.parametrize(
    ("steps", "expected"), [((), ["started", "saved"]), ((Start("alpha"),), ["started", "saved", "started"])]
)
def test_recovery_time_starts_after_a_long_cleanup(backend, steps, expected):
    records, checked_at = [], []
    play(
        saving_program(backend, records, 20),
        *(Stop("alpha"), *steps),
        backend=backend,
        always=lambda up: checked_at.append(trio.current_time()),
        after_calm=lambda up: records == expected,
    )
    assert (checked_at[0], checked_at[-1]) == pytest.approx((5.1, 26))


@both_backends
@pytest.mark.parametrize("fault", [Pause, Busy])
@pytest.mark.parametrize("delay", [(), (Wait(1),)], ids=["immediately", "later"])
def test_pause_suspends_the_cleanup_of_a_stopped_program(backend, fault, delay):
    records = []
    play(
        saving_program(backend, records, 2),
        *(Stop("alpha"), *delay, fault("alpha"), Wait(10)),
        backend=backend,
        always=lambda up: trio.current_time() >= 15 or records == ["started"],
        after_calm=lambda up: records == ["started", "saved"],
    )


def test_time_spent_paused_does_not_make_a_cleanup_hung():
    records = []
    play(saving_program("asyncio", records, 20), Stop("alpha"), Pause("alpha"), Wait(590))
    assert records == ["started", "saved"]


def test_failed_check_ends_a_paused_cleanup():
    program = saving_program("asyncio", [], 2)
    with pytest.raises(AssertionError, match="does not hold"):
        play(program, Stop("alpha"), Pause("alpha"), Wait(1), always=lambda up: False)


@pytest.mark.parametrize("after_crash", [(), (Pause("alpha"),)])
def test_crash_clears_the_pause_of_a_cleanup(after_crash):
    steps = (Stop("alpha"), Wait(1), Pause("alpha"), Crash("alpha"), *after_crash, Start("alpha"), Wait(1))
    with pytest.raises(AssertionError) as caught:
        play(saving_program("asyncio", [], 2), *steps, Resume("alpha"), after_calm=lambda up: False)
    [history] = [note for note in caught.value.__notes__ if note.startswith("history")]
    assert (history.count("Pause"), history.count("Resume")) == (1, 0)


@both_backends
def test_cleanup_that_hangs_fails_the_run(backend):
    with pytest.raises(AssertionError, match="the program on alpha did not exit within 600 s") as caught:
        play(saving_program(backend, [], 1e9), Stop("alpha"), backend=backend)
    assert "in save\n    await library.sleep(seconds)" in "".join(caught.value.__notes__)


@both_backends
def test_hung_exit_shows_each_distinct_stack_of_its_host_once(backend):
    @asynccontextmanager
    async def connection():
        try:
            yield
        finally:
            with anyio.CancelScope(shield=True):
                await anyio.sleep(1000)

    async def work():
        async with connection():
            await anyio.sleep_forever()

    async def program(host):
        async with anyio.create_task_group() as tasks:
            for _ in range(3 if host == "alpha" else 0):
                tasks.start_soon(work)
            await anyio.sleep_forever()

    with pytest.raises(AssertionError, match="on alpha did not exit") as caught:
        Schedule(("alpha", "beta"), (Stop("alpha"),)).play(program, backend=backend)
    _, workers = (note for note in caught.value.__notes__ if "waits at" in note)
    assert workers.startswith("a task (and 2 more) waits at:")
    assert "in connection\n    await anyio.sleep(1000)" in workers
    assert "contextlib" not in workers


@both_backends
def test_cleanup_error_fails_the_run_only_after_a_stop(backend):
    async def program(host):
        try:
            await LIBRARIES[backend].Event().wait()
        finally:
            raise KeyError("in cleanup")

    play(program, Crash("alpha"), backend=backend)
    with pytest.raises(KeyError, match="in cleanup"):
        play(program, Stop("alpha"), backend=backend)


@pytest.mark.long
@both_backends
@pytest.mark.parametrize("fault", [Stop, Crash])
def test_tasks_end_in_a_reproducible_order(backend, fault):
    library, orders, ballast = LIBRARIES[backend], [], []

    def worker(number):
        async def work():
            try:
                await library.Event().wait()
            finally:
                orders[-1].append(number)

        return work

    async def program(host):
        async with library.background(*map(worker, range(8))) as tasks:
            ballast.append(tasks)  # so that later tasks get other memory addresses
            await library.Event().wait()

    for _ in range(5):
        orders.append([])
        play(program, fault("alpha"), backend=backend)
    assert sorted(orders[0]) == list(range(8))
    assert orders == [orders[0]] * 5


@pytest.mark.parametrize(("fault", "expected"), [(Stop, ["entered", "closed"]), (Crash, ["entered"])])
def test_async_generators_end_with_the_program(fault, expected):
    records, generators = [], []

    async def numbers():
        try:
            yield 1
        finally:
            records.append("entered")
            await asyncio.sleep(1)
            records.append("closed")

    async def program(host):
        generators.append(numbers())
        await anext(generators[0])
        await asyncio.Event().wait()

    play(program, fault("alpha"), Wait(5))
    assert records == expected


@both_backends
def test_sys_exit_fails_the_run_only_with_an_error_status(backend):
    async def exit_with(status):
        sys.exit(status)

    with pytest.raises(AssertionError, match="exited by itself"):
        play(lambda host: exit_with(0), backend=backend, after_calm=lambda up: not up)
    with pytest.raises(SystemExit, match="143"):
        play(lambda host: exit_with(143), backend=backend)


@pytest.mark.parametrize("backend", ["trio", "asyncio", "threads"])
def test_stopped_program_may_exit_with_the_status_of_its_signal(backend):
    async def in_trio(status):
        async with trio.open_nursery():
            try:
                await trio.sleep_forever()
            finally:
                sys.exit(status)

    async def in_asyncio(status):
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, sys.exit, status)
        await asyncio.Event().wait()

    def in_threads(status):
        signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(status))
        signal.pause()

    program = {"trio": in_trio, "asyncio": in_asyncio, "threads": in_threads}[backend]
    play(lambda host: program(143), Stop("alpha"), backend=backend)
    play(lambda host: program(130), backend=backend)
    with pytest.raises(SystemExit, match="137"):
        play(lambda host: program(137), backend=backend)


def test_handler_may_end_the_program_by_cancelling_its_main_task():
    async def program(cancels_itself):
        task, loop = asyncio.current_task(), asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, task.cancel)
        if cancels_itself:
            loop.call_later(1, task.cancel)
        async with get_coordinator():
            await asyncio.Event().wait()

    play(lambda host: program(cancels_itself=False), Stop("alpha"), backend="asyncio")
    with pytest.raises(asyncio.CancelledError):
        play(lambda host: program(cancels_itself=True), backend="asyncio")


@pytest.mark.parametrize("cleanup", [0.01, 5])
def test_anyio_timeout_around_a_task_group_lets_time_pass(cleanup):
    ended_at = []

    async def work():
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(cleanup)

    async def program(host):
        with anyio.move_on_after(1):
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(work())
        ended_at.append(asyncio.get_running_loop().time())

    play(program, within=10)
    assert ended_at == [pytest.approx(1 + cleanup)]


def test_task_that_yields_often_takes_no_time():
    ended_at = []

    async def program(host):
        for _ in range(500):
            await asyncio.sleep(0)
        ended_at.append(asyncio.get_running_loop().time())

    play(program)
    assert ended_at == [0]


# Crash.


@pytest.mark.parametrize("step", [Crash("alpha"), Stop("alpha")], ids=repr)
def test_async_generators_are_closed_when_their_program_ends(step):
    closed = []

    async def orders(name):
        try:
            while True:
                yield
        finally:
            closed.append(name)

    async def program(host):
        async for _ in orders("dropped"):
            break
        async for _ in orders("in use"):
            await asyncio.sleep(1)

    play(program, step)
    assert closed == ["dropped", "in use"]


@pytest.mark.long
@both_backends
@pytest.mark.parametrize("seconds", [0, 2])
@pytest.mark.parametrize("before", [(), (Pause("alpha"), Wait(1))], ids=["running", "paused"])
def test_crash_interrupts_every_wait_in_cleanup(backend, seconds, before):
    records = []
    play(saving_program(backend, records, seconds), *before, Crash("alpha"), Wait(5), backend=backend)
    gc.collect()
    assert records == ["started"]


@both_backends
def test_crash_interrupts_the_cleanup_of_a_stopped_program(backend):
    records = []
    play(saving_program(backend, records, 2), Stop("alpha"), Wait(1), Crash("alpha"), backend=backend)
    assert records == ["started"]


def test_crash_runs_no_asyncio_callbacks_or_cancellation_handlers():
    records = []

    async def save():
        records.append("task")

    async def program(host):
        asyncio.get_running_loop().call_later(6, records.append, "timer")
        try:
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
            records.append("handler")
        finally:
            asyncio.get_running_loop().call_soon(records.append, "callback")
            await asyncio.shield(save())

    play(program, Pause("alpha"), Wait(5), Crash("alpha"), Wait(5))
    assert records == []


async def test_crash_by_address_closes_all_sockets_of_the_process(autojump_clock):
    library = LIBRARIES["trio"]

    async def program():
        async with (
            library.coordinator("a", "0.0.0.0:1", "alpha:1"),
            library.coordinator("b", "0.0.0.0:2", "alpha:1") as second,
        ):
            await second.join_group(GROUP, create=True)
            await trio.sleep_forever()

    reasons = []
    with SimulatedNetwork(hosts=["alpha", "beta"]) as network:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(network.run, "alpha", program)
            async with library.coordinator("peer", "beta:1", "alpha:1") as peer:
                await trio.sleep(5)
                peer.watch_leave_group(GROUP, lambda event: reasons.append(event.reason))
                network.crash("alpha:1")
                await trio.sleep(10)
    assert reasons == ["failed"]


# Pause.


@both_backends
def test_timers_that_expire_during_a_pause_fire_on_resume(backend):
    library, times = LIBRARIES[backend], []

    async def wake_up():
        await library.sleep(6)
        times.append(trio.current_time())

    async def program(host):
        async with library.background(wake_up):
            await wake_up()
            await library.Event().wait()

    steps = (Pause("alpha"), Wait(10), Resume("alpha"), Pause("alpha"), Wait(10), Resume("alpha"))
    play(program, *steps, backend=backend)
    assert times == [25, 25]


@both_backends
async def test_cancelling_a_paused_program_resumes_it(backend, autojump_clock):
    records = []
    with SimulatedNetwork(hosts=["alpha"]) as network:
        run = network.run if backend == "trio" else network.run_asyncio
        async with trio.open_nursery() as nursery:
            nursery.start_soon(run, "alpha", saving_program(backend, records, 2), "alpha")
            await trio.sleep(1)
            network.pause("alpha")
            await trio.sleep(1)
            nursery.cancel_scope.cancel()
    assert records == ["started", "saved"]


async def test_cancelled_program_that_waits_for_its_other_tasks_still_ends(autojump_clock, caplog):
    async def program():
        task = asyncio.create_task(asyncio.Event().wait())
        try:
            await asyncio.wait([task])
        finally:
            await asyncio.wait([task])

    with SimulatedNetwork(hosts=["alpha"]) as network, trio.move_on_after(1) as scope:
        await network.run_asyncio("alpha", program)
    assert scope.cancelled_caught
    assert "did not exit" in caplog.text


# Verdicts.


@pytest.mark.parametrize("check", ["always", "after_calm"])
def test_run_outlasts_the_detection_of_the_last_fault(check):
    library, broken = LIBRARIES["asyncio"], []

    async def program(host):
        async with library.coordinator(host, "0.0.0.0:7946", "alpha:7946") as coordinator:
            coordinator.watch_leave_group(GROUP, broken.append)
            await coordinator.join_group(GROUP, create=True)
            await library.Event().wait()

    checks = {"after_calm": lambda up: True, check: lambda up: not broken}
    with pytest.raises(AssertionError, match="does not hold"):
        Schedule(("alpha", "beta"), (Crash("beta", silent=True),)).play(
            program, backend="asyncio", within=30, **checks
        )


async def fail_soon():
    await asyncio.sleep(1)
    raise KeyError("in a task")


@pytest.mark.parametrize(
    ("is_referenced", "steps"), [(True, ()), (True, (Stop("alpha"),)), (False, (Crash("alpha"),))]
)
def test_unretrieved_task_exception_fails_the_run(is_referenced, steps):
    async def program(host):
        tasks = [asyncio.create_task(fail_soon())]
        if not is_referenced:
            tasks.clear()
        await asyncio.Event().wait()

    with pytest.raises(KeyError, match="in a task"):
        play(program, *steps)


@pytest.mark.parametrize("step", [Wait(10), Crash("alpha")])
def test_task_exception_that_the_program_awaits_later_is_not_an_error(step):
    async def program(host):
        task = asyncio.create_task(fail_soon())
        await asyncio.sleep(10)
        with suppress(KeyError):
            await task

    play(program, step)


def test_failed_check_mentions_the_dead_task_that_may_have_caused_it():
    async def program(host):
        await asyncio.wait([asyncio.create_task(fail_soon())])
        await asyncio.Event().wait()

    with pytest.raises(AssertionError) as caught:
        play(program, after_calm=lambda up: False)
    assert "also raised: KeyError('in a task')" in caught.value.__notes__


def test_exception_in_a_loop_callback_fails_the_run():
    async def program(host):
        asyncio.get_running_loop().call_later(1, {}.pop, "in a timer")
        await asyncio.Event().wait()

    with pytest.raises(KeyError, match="in a timer"):
        play(program)


@both_backends
def test_reported_error_fails_the_run_and_is_ignored_elsewhere(backend):
    async def program(host):
        report_error(KeyError("reported"))

    with pytest.raises(KeyError, match="reported"):
        play(program, backend=backend)
    report_error(KeyError("outside a test"))


@both_backends
def test_pytest_fail_in_a_program_propagates(backend):
    async def program(host):
        pytest.fail("in the program")

    with pytest.raises(pytest.fail.Exception, match="in the program"):
        play(program, backend=backend)


@both_backends
@pytest.mark.parametrize("outer", LIBRARIES)
def test_play_inside_an_event_loop_leaves_that_loop_intact(backend, outer):
    records = []

    async def test():
        program = saving_program(backend, records, 1)
        play(program, backend=backend)
        with pytest.raises(AssertionError, match="does not hold"):
            play(program, backend=backend, after_calm=lambda up: False)
        await LIBRARIES[outer].sleep(0.001)

    if outer == "trio":
        trio.run(test)
    else:
        asyncio.run(test())
    assert records == ["started", "saved"] * 2
