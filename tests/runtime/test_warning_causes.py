"""Warnings and errors name what has happened, and not a cause with similar effects."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

import gossipgroups as gg
from gossipgroups.runtime.ask.routing import Envelope, Origin, Owner, OwnerCall, Router
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import LIMIT, wait_until


def lone_coordinator(**options):
    return gg.get_coordinator("gossip://?local_socket=0", "a", seeds=(), **options)


def refusals(caplog):
    return [message for message in caplog.messages if "refused as busy" in message]


def ask_until_refused(coordinator, timeout=0.2):
    def is_refused():
        coordinator.ask("g", "t", timeout=timeout).get(LIMIT)
        return coordinator.stats()["answers"].get("busy")

    wait_until(is_refused, "no request was refused")


def test_blocked_loop_does_not_blame_the_handler(caplog):
    async def main():
        async with lone_coordinator() as coordinator:
            coordinator.answer("g", "t", lambda sender, value: None, concurrency=1)
            await coordinator.join_group("g", create=True)
            ask_until_refused(coordinator)  # blocks the loop, while one request has a slot and one is queued
            await coordinator.ask("g", "t", timeout=LIMIT)

    asyncio.run(main())
    assert {"the application was blocked" in line for line in refusals(caplog)} == {True}


def test_missing_poll_does_not_blame_the_handler(caplog):
    with lone_coordinator(polled=True) as coordinator:
        coordinator.answer("g", "t", lambda sender, value: None, concurrency=1)
        coordinator.join_group("g", create=True).get(LIMIT)
        ask_until_refused(coordinator)
    assert {"run_callbacks" in line for line in refusals(caplog)} == {True}


def test_request_with_no_time_left_blames_nobody(caplog):
    with lone_coordinator(polled=True) as coordinator:
        coordinator.answer("g", "t", lambda sender, value: None, concurrency=1)
        coordinator.join_group("g", create=True).get(LIMIT)
        ask_until_refused(coordinator, timeout=0.02)
    assert not refusals(caplog)


def test_hung_handler_is_blamed(caplog):
    def hang(sender, value):
        started.set()
        released.wait(LIMIT)

    started, released = threading.Event(), threading.Event()
    with lone_coordinator() as coordinator:
        coordinator.answer("g", "t", hang, concurrency=1)
        coordinator.join_group("g", create=True).get(LIMIT)
        coordinator.ask("g", "t", timeout=LIMIT)
        assert started.wait(LIMIT)
        ask_until_refused(coordinator)
        released.set()
    assert "is too slow or hangs" in refusals(caplog)[0]


def test_lack_of_threads_does_not_blame_the_handler(caplog, monkeypatch):
    def fail(*arguments):
        raise OSError("cannot start a thread")

    with lone_coordinator() as coordinator, monkeypatch.context() as patch:
        coordinator.answer("g", "t", lambda sender, value: None)
        coordinator.join_group("g", create=True).get(LIMIT)
        patch.setattr("gossipgroups.process.thread.start", fail)
        replies = coordinator.ask("g", "t", timeout=LIMIT).get(LIMIT)
    assert replies.failed == {"a": "busy"}
    assert "cannot start a thread" in replies.details["a"]
    assert not refusals(caplog)


def test_holder_of_a_member_id_in_this_process_is_named(own_runtime_directory):
    with gg.get_coordinator("gossip://", "me") as first, gg.get_coordinator("gossip://", "me") as second:
        first.join_group("g", create=True).get(LIMIT)
        with pytest.raises(gg.MemberAlreadyJoined, match="through this coordinator"):
            first.join_group("g").get(LIMIT)
        with pytest.raises(gg.MemberAlreadyJoined, match="another coordinator in this process"):
            second.join_group("g").get(LIMIT)


def open_on(host, member_id, **settings):
    config = gg.Config.lan().but(**settings)
    return gg.open_coordinator(member_id, bind=f"{host}:7946", seeds=["a"], config=config)


@pytest.mark.parametrize("settings", [{}, {"connections": 0}])
async def test_holder_on_another_host_is_not_taken_for_this_process(autojump_clock, settings):
    with SimulatedNetwork(1, hosts=["a", "b"]):
        async with open_on("a", "me", **settings) as first, open_on("b", "me", **settings) as second:
            await first.join_group("g", create=True)
            with pytest.raises(gg.MemberAlreadyJoined, match="on a live node"):
                await second.join_group("g")


@pytest.mark.parametrize(("retry_at", "outcome"), [(0.6, "busy"), (0.99, "no owner")])
def test_refusal_of_a_retry_blames_the_handler_only_if_it_had_time(retry_at, outcome):
    attempts, owners = [], iter(["nobody runs it", Owner("b", b"b" * 8, 0, is_settled=True)])
    router = Router(SimpleNamespace(ask=lambda attempt, *_: attempts.append(attempt)))
    envelope = Envelope(b"t", b"", 0, None, b"\xc0")
    call = OwnerCall("g", envelope, lambda _: next(owners), lambda: Origin.APPLICATION, timeout=1.0)
    router.start(call, 0.0)
    router.step(retry_at)
    (attempt,) = attempts
    attempt.sent, attempt.failed = {"b"}, {"b": "busy"}
    router.on_finished(attempt, retry_at)
    router.step(1.0)
    with pytest.raises(gg.AskFailed) as raised:
        call.result.result()
    assert raised.value.outcome == outcome
