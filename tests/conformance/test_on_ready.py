"""`on_ready`: a start that continues in the background, and the function that follows it."""

import asyncio

import pytest

import gossipgroups as gg
from gossipgroups.api.base import latest_handle_of
from tests.conformance.hosts import CONFIG, Asyncio, Threads, on
from tests.conformance.virtual import simulated
from tests.support.waiting import LIMIT, free_port

QUICK = CONFIG.but(join_retry=0.01, seed_interval=0.05)


@pytest.fixture(autouse=True)
def _starts_return_promptly(monkeypatch):
    monkeypatch.setattr("gossipgroups.runtime.joining.FOREGROUND_WAIT", 0.01)


def worker(host, work, seeds, options=""):
    url, polled = f"gossip://?join_timeout=0.05{options}", getattr(host, "polled", False)
    return host.enter(
        gg.get_coordinator(url, "w", seeds=seeds, config=QUICK, polled=polled, on_ready=host.native(work))
    )


async def never(coordinator):
    raise AssertionError("on_ready was called")


@on(Asyncio, Threads)
async def test_start_outlasts_join_timeout_and_then_runs_the_job(host, caplog):
    async def job():
        notes.append("started")
        try:
            await host.forever()
        finally:
            notes.append("cleaned")

    async def work(coordinator):
        await host.result(coordinator.join_group("g", create=True))
        await host.run_in_one(w, "g", job)

    (seed,) = await host.start("seed")
    notes, joins, seeds = [], [], [f"127.0.0.1:{free_port()}"]
    async with worker(host, work, lambda: seeds) as w:
        w.watch_join_group("g", joins.append)
        await host.until(lambda: "still waiting for a seed" in caplog.text)
        assert (w.phase, w.is_started) == ("starting", False)
        with pytest.raises(gg.CoordinatorClosed, match="has not joined its cluster yet"):
            await w.get_groups()
        seeds.append(seed.node.address)
        await host.until(lambda: notes and joins)
        assert await seed.get_members("g") == {"w"}
    assert notes == ["started", "cleaned"]
    await w.wait_stopped()


@on(Asyncio, Threads)
async def test_prompt_start_is_complete_when_it_returns(host, monkeypatch):
    async def work(coordinator):
        calls.append(coordinator)

    monkeypatch.setattr("gossipgroups.runtime.joining.FOREGROUND_WAIT", LIMIT)
    calls = []
    async with worker(host, work, ()) as w:
        assert w.is_started
        await host.until(lambda: calls == [w.coordinator])


@on(Asyncio, Threads)
async def test_stop_ends_the_wait_for_a_reply_or_a_lookup(host):
    for seeds in ([f"127.0.0.1:{free_port()}"], list):
        async with worker(host, never, seeds) as w:
            assert w.phase == "starting"
        assert w.phase == "stopped"


@on(Asyncio, Threads)
async def test_error_in_on_ready_is_logged_and_stops_the_coordinator(host):
    async def work(coordinator):
        raise error

    for error in (KeyError("bug"), gg.CoordinatorClosed("another coordinator")):
        async with worker(host, work, ()) as w:
            assert await host.failures(1) == [error]
            with pytest.raises(gg.CoordinatorClosed) as raised:
                await w.wait_stopped()
            assert raised.value.__cause__ is error


@on(Asyncio, Threads)
@pytest.mark.parametrize("cause", ["on_ready", "crash"])
async def test_failed_coordinator_starts_again_and_repeats_on_ready(host, cause, monkeypatch):
    async def work(coordinator):
        await host.result(coordinator.join_group("g", create=True))
        nodes.append(coordinator.node.node_id)
        if len(nodes) < 3 and cause == "crash":
            latest_handle_of(coordinator).fail(KeyError("bug"))
        elif len(nodes) < 3:
            raise ConnectionError

    monkeypatch.setattr("gossipgroups.api.on_ready.FIRST_RESTART", 0.01)
    nodes = []
    async with worker(host, work, ()) as w:
        await host.until(lambda: len(set(nodes)) == 3)
        assert await w.get_members("g") == {"w"}
        if cause == "on_ready":
            await host.failures(2)
    assert w.phase == "stopped"


@pytest.mark.parametrize("action", ["stop", "wait_stopped"])
@simulated("asyncio")
async def test_coordinator_stays_stopped_once_the_program_takes_charge(host, action):
    calls = []
    async with gg.get_coordinator("gossip://", "a", on_ready=calls.append) as coordinator:
        await host.sleep(1)
        latest_handle_of(coordinator).fail(KeyError("bug"))
        await host.sleep(0.5)
        if action == "wait_stopped":
            with pytest.raises(gg.CoordinatorClosed):
                await coordinator.wait_stopped()
            await host.sleep(60)
    await host.sleep(60)
    assert (len(calls), coordinator.phase) == (1, "stopped")


@on(Asyncio, Threads)
async def test_failure_to_bind_is_raised_or_after_a_late_lookup_logged(host):
    (seed,) = await host.start("seed")
    taken, seeds = seed.node.address, []
    with pytest.raises(OSError, match="in use"):
        async with worker(host, never, [taken], f"&bind={taken}"):
            pass
    async with worker(host, never, lambda: seeds, f"&bind={taken}") as w:
        seeds.append(taken)
        (error,) = await host.failures(1)
        assert isinstance(error, OSError)
        assert w.phase == "stopped"


@on(Asyncio)
async def test_stop_cancels_on_ready_while_it_can_still_use_the_coordinator(host):
    async def work(coordinator):
        notes.append("started")
        try:
            await host.forever()
        finally:
            with host.shield():
                notes.append(await coordinator.create_group("g"))

    notes = []
    async with worker(host, work, ()):
        await host.until(lambda: notes)
    assert notes == ["started", True]


@on(Threads)
async def test_on_ready_that_cannot_run_is_refused(host):
    with pytest.raises(gg.InvalidValue, match="must take the coordinator"):
        gg.get_coordinator("gossip://", on_ready=lambda: None)
    with pytest.raises(gg.InvalidValue, match="is async"):
        gg.get_coordinator("gossip://", on_ready=never).start()
    with gg.get_coordinator("gossip://", seeds=(), on_ready=lambda _: never(None)):
        assert "is async" in str(await host.failures(1))


@on(Asyncio)
async def test_cancellation_that_leaks_from_on_ready_is_an_error(host):
    async def work(coordinator):
        raise asyncio.CancelledError

    async with worker(host, work, ()):
        assert "awaited a cancelled task" in str(await host.failures(1))


def test_main_loop_can_poll_and_renew_until_the_stop_while_the_start_waits():
    with gg.get_coordinator("gossip://", seeds=list, polled=True, lease=1, on_ready=print) as coordinator:
        assert coordinator.run_callbacks() == []
        coordinator.renew_lease()
    for call in (coordinator.run_callbacks, coordinator.renew_lease):
        with pytest.raises(gg.CoordinatorClosed):
            call()


def test_blocking_start_refuses_async_functions_while_it_waits():
    async def function(*_):
        pass

    with gg.get_coordinator("gossip://", seeds=list, on_ready=print) as coordinator:
        with pytest.raises(gg.InvalidValue, match="is async"):
            coordinator.watch_join_group("g", function)
        with pytest.raises(gg.InvalidValue, match="is async"):
            coordinator.answer("g", "topic", function)


@on(Asyncio, Threads)
async def test_stop_during_the_wait_keeps_the_watches(host):
    async with worker(host, never, list) as w:
        w.coordinator.watch_join_group("g", print)
    w.coordinator.watch_join_group("g", print)  # which renews the kept watch
    w.coordinator.unwatch_join_group("g", print)
    with pytest.raises(gg.WatchCallbackNotFound):
        w.coordinator.unwatch_join_group("g", print)


@simulated("asyncio")
async def test_lease_outlasts_the_cleanup_of_on_ready(host):
    async def work(coordinator):
        async with coordinator.membership("g") as membership:
            try:
                await host.sleep(100)
            finally:
                await host.sleep(8)
                reasons.append(membership.reason)

    reasons = []
    async with gg.get_coordinator("gossip://", "a", lease=3, on_ready=work):
        await host.sleep(1)
    assert reasons == [None]
