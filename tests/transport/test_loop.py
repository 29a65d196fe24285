"""The gossip thread's loop: who gets a turn when, and what crosses its border."""

from __future__ import annotations

import socket
import threading
import time
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from selectors import EVENT_READ

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups
from gossipgroups import CoordinatorClosed
from gossipgroups.protocol.node import Node
from gossipgroups.transport.reactor import turns
from gossipgroups.transport.reactor.loop import (
    FRESH,
    MOST_QUEUED,
    Loop,
    SharedTurns,
    call_in,
    call_soon,
    entry_here,
    host,
    loop_here,
    turns_of,
)
from gossipgroups.transport.udp.kernel import KernelDatagrams

SLACK = 0.0125
SOCKETS = 48
LIMIT = 10.0
"""Seconds after which a test that hangs fails."""


def hosted(main: Callable[[Loop], Awaitable[None]]) -> None:
    """Run a function in a loop of its own, in this thread."""

    async def limited() -> None:
        loop = loop_here.get()
        assert loop is not None
        with trio.fail_after(LIMIT):
            await main(loop)

    host(limited)


def bound() -> KernelDatagrams:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind(("127.0.0.1", 0))
    return KernelDatagrams(sock)


@given(
    st.lists(
        st.tuples(st.integers(0, 3), st.one_of(st.just(inf), st.integers(0, 9).map(float))), max_size=30
    ),
    st.lists(st.integers(0, 9), min_size=1, max_size=4).map(sorted),
)
def test_a_node_is_due_at_its_last_time_whatever_it_was_before(
    changes: list[tuple[int, float]], looks: list[int]
) -> None:
    async def main() -> None:
        loop, datagrams = Loop(), bound()
        nodes = [SharedTurns(loop, datagrams, lambda: inf, SLACK) for _ in range(4)]
        for step, look in enumerate(looks):
            for number, due in changes[step :: len(looks)]:
                nodes[number].due = due
                loop.expect(nodes[number])
            expected = {id(node) for node in nodes if node.due <= look}
            found = loop._due(look)
            assert {id(node) for node in found} == expected
            assert len(found) == len(expected)
            for node in found:
                node.due = inf
        loop.run(lambda: True)  # closes it
        datagrams.close()

    trio.run(main)


@pytest.mark.parametrize("far", [86_400.0, inf])
def test_a_node_that_is_due_soon_over_and_over_and_then_far_ahead_leaves_little_behind(far: float) -> None:
    async def main() -> None:
        loop, datagrams = Loop(), bound()
        node, other = (SharedTurns(loop, datagrams, lambda: inf, SLACK) for _ in range(2))
        other.due = 1e6
        loop.expect(other)
        for step in range(1000):
            node.due = float(step)
            loop.expect(node)
            if step % 2:
                assert loop._due(node.due) == [node]
            node.due = far
            loop.expect(node)
            loop._next_due()
        assert len(loop._queue) <= MOST_QUEUED + 1
        assert loop._due(2e6) == ([node, other] if far < inf else [other])
        loop.run(lambda: True)
        datagrams.close()

    trio.run(main)


def test_a_node_that_is_due_reads_what_has_come_during_a_long_round() -> None:
    read: list[int] = []

    async def main(loop: Loop) -> None:
        one, other = bound(), bound()
        has_begun = False

        def first_turn() -> float:
            if has_begun:
                other.send(b"an ack", other.address)
                time.sleep(2 * FRESH)
            return inf

        def second_turn() -> float:
            if has_begun:
                read.append(len(other.receive()))
                first.end()
                second.end()
            return inf

        first, second = turns_of(one, first_turn, SLACK), turns_of(other, second_turn, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.run)
            nursery.start_soon(second.run)
            await trio.testing.wait_all_tasks_blocked()
            has_begun = True
            now = trio.current_time()
            first.ask(now)
            second.ask(now)
        one.close()
        other.close()

    hosted(main)
    assert read == [1]


def test_a_socket_that_is_never_empty_takes_no_turn_from_a_node_that_is_due() -> None:
    turns: list[str] = []

    async def main(loop: Loop) -> None:
        flooded, other = bound(), bound()
        other.send(b"never read", flooded.address)

        def flooded_turn() -> float:
            turns.append("flooded")
            if len(turns) >= 200:
                first.end()
                second.end()
            return inf

        def other_turn() -> float:
            turns.append("other")
            return trio.current_time()

        first, second = turns_of(flooded, flooded_turn, SLACK), turns_of(other, other_turn, SLACK)
        assert isinstance(first, SharedTurns)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.run)
            nursery.start_soon(second.run)
        flooded.close()
        other.close()

    hosted(main)
    assert abs(turns.count("flooded") - turns.count("other")) <= 3


@pytest.fixture
def long_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """A round is interrupted after each turn."""
    monkeypatch.setattr("gossipgroups.transport.reactor.loop.CALLS_INTERVAL", 0.0)
    monkeypatch.setattr("gossipgroups.transport.reactor.loop.OUTGOING_INTERVAL", 0.0)


@pytest.mark.usefixtures("long_rounds")
def test_nodes_that_are_always_due_take_one_turn_in_a_round_of_many_sockets() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        own, *sockets = [bound() for _ in range(SOCKETS + 1)]

        def turn() -> float:
            done.append("turn")
            if done.count("read") == SOCKETS:
                busy.end()
            return 0.0

        def read(each: KernelDatagrams) -> None:
            done.append("read")
            each.receive()

        for each in sockets:
            loop.watch(each._socket, EVENT_READ, partial(read, each))
            each.send(b"a datagram", each.address)
        busy = SharedTurns(loop, own, turn, SLACK)
        await busy.run()
        for each in (own, *sockets):
            loop.forget(each._socket)
            each.close()

    hosted(main)
    assert done[done.index("read") :] == ["read"] * SOCKETS + ["turn"]


def test_a_node_that_is_due_and_has_datagrams_takes_one_turn_after_those_that_are_only_due() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        sockets = {"both": bound(), "due": bound()}

        def turn(name: str) -> float:
            done.append(name)
            if len(done) == 3:
                nursery.cancel_scope.cancel()
            return trio.current_time() if sockets[name].receive() else inf

        nodes = [turns_of(each, partial(turn, name), SLACK) for name, each in sockets.items()]
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.wait)
            await trio.testing.wait_all_tasks_blocked()
            sockets["both"].send(b"a datagram", sockets["both"].address)
            for node in nodes:
                node.ask(trio.current_time())
        for each in sockets.values():
            each.close()

    hosted(main)
    assert done == ["due", "both", "both"], "the last turn is the one that it has asked for"


@pytest.mark.usefixtures("long_rounds")
def test_calls_and_events_need_not_wait_for_the_end_of_a_long_round() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        sockets = [bound() for _ in range(SOCKETS)]
        has_read = trio.Event()

        def read(each: KernelDatagrams) -> None:
            if not done:
                loop.call(lambda: done.append("call"))
                call_soon(lambda function: function(), lambda: done.append("event"))
            done.append("read")
            each.receive()
            if done.count("read") == len(sockets):
                has_read.set()

        for each in sockets:
            loop.watch(each._socket, EVENT_READ, partial(read, each))
            each.send(b"a datagram", each.address)
        await has_read.wait()
        for each in sockets:
            loop.forget(each._socket)
            each.close()

    hosted(main)
    assert done == ["read", "call", "event"] + ["read"] * (SOCKETS - 1)


@pytest.mark.usefixtures("long_rounds")
def test_a_socket_that_a_call_has_closed_is_not_read(caplog: pytest.LogCaptureFixture) -> None:
    read: list[KernelDatagrams] = []

    async def main(loop: Loop) -> None:
        sockets = [bound() for _ in range(SOCKETS)]

        def close_all() -> None:
            for each in sockets:
                loop.forget(each._socket)
                each.close()
            closed.set()

        def receive(each: KernelDatagrams) -> None:
            if not read:
                loop.call(close_all)
            read.append(each)
            each.receive()

        closed = trio.Event()
        for each in sockets:
            loop.watch(each._socket, EVENT_READ, partial(receive, each))
            each.send(b"a datagram", each.address)
        await closed.wait()

    hosted(main)
    assert len(read) == 1
    assert not caplog.records


async def test_nodes_have_slack_when_there_are_others() -> None:
    loop, sockets = Loop(), [bound(), bound()]
    one, other = (SharedTurns(loop, each, lambda: inf, SLACK) for each in sockets)
    loop.add(one)
    assert one.slack == 0.0
    loop.add(other)
    assert one.slack == other.slack == SLACK
    loop.lag = 0.02
    assert one.lag == other.lag == 0.02
    loop.remove(one)
    assert other.slack == other.lag == 0.0
    loop.remove(other)
    loop.run(lambda: True)  # closes it
    for each in sockets:
        each.close()


async def test_coordinators_have_slack_while_there_are_others_in_their_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    next_deadline, given = Node.next_deadline, {0.0: 0}

    def noted(self: Node, slack: float = 0.0) -> float:
        given[slack] = given.get(slack, 0) + 1
        return next_deadline(self, slack)

    monkeypatch.setattr(Node, "next_deadline", noted)
    with trio.fail_after(LIMIT):
        async with gossipgroups.open_coordinator("one", seeds=()) as one:
            await one.create_group("g")
            assert set(given) == {0.0}
            async with gossipgroups.open_coordinator("two", seeds=[str(one.node.address)]):
                assert set(given) == {0.0, turns.SLACK * gossipgroups.Config.lan().probe_period}


def test_a_turn_that_fails_ends_its_node_and_no_other() -> None:
    async def main(loop: Loop) -> None:
        broken, sound = bound(), bound()
        taken: list[float] = []

        def fail() -> float:
            if broken.receive():
                raise ZeroDivisionError
            return inf

        def go_on() -> float:
            taken.append(trio.current_time())
            sound.receive()
            return inf

        first, second = turns_of(broken, fail, SLACK), turns_of(sound, go_on, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(second.run)
            sound.send(b"", broken.address)
            with pytest.raises(ZeroDivisionError):
                await first.run()
            before = len(taken)
            broken.send(b"", sound.address)
            while len(taken) == before:
                await trio.sleep(0.001)
            second.end()
        broken.close()
        sound.close()

    hosted(main)


def test_a_node_that_has_ended_is_due_no_more_whatever_asks_for_a_turn() -> None:
    async def main(loop: Loop) -> None:
        datagrams = bound()
        node = SharedTurns(loop, datagrams, lambda: inf, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.run)
            await trio.testing.wait_all_tasks_blocked()
            node.end()
        node.ask(trio.current_time())
        assert loop._next_due() == inf
        datagrams.close()

    hosted(main)


def test_calls_from_all_threads_are_made_in_their_order_and_none_is_lost() -> None:
    made: list[tuple[int, int]] = []

    async def main(loop: Loop) -> None:
        def ordered(thread: int) -> None:
            for number in range(300):
                loop.call(lambda number=number: made.append((thread, number)))  # type: ignore[misc]

        threads = [threading.Thread(target=ordered, args=(thread,)) for thread in range(3)]
        for thread in threads:
            thread.start()
        while len(made) < 900:
            await trio.sleep(0.001)
        for thread in threads:
            thread.join()

    hosted(main)
    for thread in range(3):
        assert [number for which, number in made if which == thread] == list(range(300))


def test_after_its_end_a_loop_says_that_it_calls_nothing_more() -> None:
    loops: list[Loop] = []

    async def main(loop: Loop) -> None:
        loops.append(loop)

    hosted(main)
    with pytest.raises(trio.RunFinishedError):
        loops[0].call(lambda: None)


def test_a_loop_that_closes_its_socket_just_now_has_not_lost_it(monkeypatch: pytest.MonkeyPatch) -> None:
    ending = Loop()

    def close_first(sock: socket.socket) -> int:  # in the gossip thread, while another thread looks
        sock.close()
        return 0

    assert not ending.has_lost_descriptors
    monkeypatch.setattr("gossipgroups.transport.reactor.loop._number_of", close_first)
    assert not ending.has_lost_descriptors
    ending._wake_receiver.close()
    ending._selector.close()


def test_what_one_round_has_for_another_loop_wakes_it_once_and_all_is_called() -> None:
    wakings: list[Callable[[], object]] = []
    called: list[int] = []

    def call(number: int) -> None:
        called.append(number)
        if number == 2:
            raise KeyError(number)

    async def main(loop: Loop) -> None:
        done = trio.Event()

        def round_of_many() -> None:
            for number in range(5):
                call_soon(wakings.append, partial(call, number))
            assert wakings == []
            done.set()

        entry_here()(round_of_many)
        await done.wait()
        while not wakings:
            await trio.sleep(0.001)

    hosted(main)
    (function,) = wakings
    with pytest.raises(KeyError):
        function()
    assert called == [0, 1, 2, 3, 4]


async def test_a_call_into_the_own_run_is_made_at_once_and_into_a_finished_one_never() -> None:
    called: list[str] = []
    call_in(trio.lowlevel.current_trio_token(), lambda: called.append("here"))
    assert called == ["here"]

    async def token() -> trio.lowlevel.TrioToken:
        return trio.lowlevel.current_trio_token()

    finished = await trio.to_thread.run_sync(trio.run, token)
    call_in(finished, lambda: called.append("there"))
    assert called == ["here"]


async def test_a_defect_of_one_coordinator_leaves_the_others_of_its_thread_alone(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    tick, broken = Node.tick, False

    def sometimes(self: Node, now: float, lag: float) -> None:
        if broken and self.state.own.name == "one":
            raise ZeroDivisionError("a defect")
        tick(self, now, lag)

    monkeypatch.setattr(Node, "tick", sometimes)
    with trio.fail_after(LIMIT):
        async with (
            gossipgroups.open_coordinator("one", seeds=()) as one,
            gossipgroups.open_coordinator("two", seeds=()) as two,
        ):
            await two.create_group("g")
            broken = True
            with pytest.raises(CoordinatorClosed):
                await one.create_group("h")
            assert await two.join_group("g")
            assert two.get_members("g") == {"two"}
    assert "one" in caplog.text


async def test_coordinators_come_and_go_while_others_of_their_thread_are_at_work() -> None:
    with trio.fail_after(6 * LIMIT):
        async with gossipgroups.open_coordinator("stays", seeds=()) as stays:
            seed = str(stays.nodes()[0].address)
            await stays.create_group("g")

            async def work(until: trio.Event) -> None:
                while not until.is_set():
                    await stays.join_group("g")
                    await stays.leave_group("g")

            async def visit(number: int) -> None:
                name = f"guest-{number}"
                async with gossipgroups.open_coordinator(name, seeds=[seed]) as guest:
                    await guest.join_group("g", create=True)
                    assert name in guest.get_members("g")

            done = trio.Event()
            async with trio.open_nursery() as working:
                working.start_soon(work, done)
                for first in range(0, 9, 3):
                    async with trio.open_nursery() as nursery:
                        for number in range(first, first + 3):
                            nursery.start_soon(visit, number)
                done.set()
            assert await stays.settle()
            assert stays.get_members("g") == frozenset()
