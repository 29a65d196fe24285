"""The gossip thread's event loop: scheduling, fairness and cross-thread calls."""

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
from gossipgroups.process.loop import (
    EMPTY_SOCKET_TTL,
    MAX_STALE_TIMERS,
    Loop,
    call_in,
    call_soon,
    current_loop,
    host,
    threadsafe_scheduler,
)
from gossipgroups.protocol.node import Node
from gossipgroups.transport import turns
from gossipgroups.transport.udp.kernel import KernelDatagrams, SharedTurns

SLACK = 0.0125
SOCKETS = 48
LIMIT = 10.0
"""Timeout for a hung test, in seconds."""


def hosted(main: Callable[[Loop], Awaitable[None]]) -> None:
    """Run `main` on a new loop in this thread."""

    async def limited() -> None:
        loop = current_loop.get()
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
def test_most_recently_set_deadline_wins(changes: list[tuple[int, float]], poll_times: list[int]) -> None:
    async def main() -> None:
        loop, datagrams = Loop(), bound()
        nodes = [SharedTurns(loop, datagrams, lambda: inf, SLACK) for _ in range(4)]
        for step, now in enumerate(poll_times):
            for number, due in changes[step :: len(poll_times)]:
                nodes[number].due = due
                loop.expect(nodes[number])
            expected = {id(node) for node in nodes if node.due <= now}
            found = loop._due(now)
            assert {id(node) for node in found} == expected
            assert len(found) == len(expected)
            for node in found:
                node.due = inf
        loop.run(lambda: True)  # closes it
        datagrams.close()

    trio.run(main)


@pytest.mark.parametrize("far", [86_400.0, inf])
def test_repeated_rescheduling_keeps_timer_heap_bounded(far: float) -> None:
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
        assert len(loop._queue) <= MAX_STALE_TIMERS + 1
        assert loop._due(2e6) == ([node, other] if far < inf else [other])
        loop.run(lambda: True)
        datagrams.close()

    trio.run(main)


def test_due_node_reads_datagrams_received_during_long_round() -> None:
    read: list[int] = []

    async def main(loop: Loop) -> None:
        one, other = bound(), bound()
        has_begun = False

        def first_turn() -> float:
            if has_begun:
                other.send(b"an ack", other.address)
                time.sleep(2 * EMPTY_SOCKET_TTL)
            return inf

        def second_turn() -> float:
            if has_begun:
                read.append(len(other.receive()))
                first.end()
                second.end()
            return inf

        first, second = one.schedule_turns(first_turn, SLACK), other.schedule_turns(second_turn, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(first.run)
            nursery.start_soon(second.run)
            await trio.testing.wait_all_tasks_blocked()
            has_begun = True
            now = trio.current_time()
            first.request(now)
            second.request(now)
        one.close()
        other.close()

    hosted(main)
    assert read == [1]


def test_flooded_socket_does_not_starve_due_node() -> None:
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

        first, second = flooded.schedule_turns(flooded_turn, SLACK), other.schedule_turns(other_turn, SLACK)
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
    """Make every round pause for calls after each turn."""
    monkeypatch.setattr("gossipgroups.process.loop.CALLS_INTERVAL", 0.0)
    monkeypatch.setattr("gossipgroups.process.loop.OUTGOING_INTERVAL", 0.0)


@pytest.mark.usefixtures("long_rounds")
def test_always_due_node_runs_once_per_round() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        own, *sockets = [bound() for _ in range(SOCKETS + 1)]

        def turn() -> float:
            done.append("turn")
            if done.count("read") == SOCKETS:
                busy.end()
            return 0.0

        def read(sock: KernelDatagrams) -> None:
            done.append("read")
            sock.receive()

        for sock in sockets:
            loop.watch(sock._socket, EVENT_READ, partial(read, sock))
            sock.send(b"a datagram", sock.address)
        busy = SharedTurns(loop, own, turn, SLACK)
        await busy.run()
        for sock in (own, *sockets):
            loop.forget(sock._socket)
            sock.close()

    hosted(main)
    assert done[done.index("read") :] == ["read"] * SOCKETS + ["turn"]


def test_readable_due_node_runs_once_after_timer_only_nodes() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        sockets = {"both": bound(), "due": bound()}

        def turn(name: str) -> float:
            done.append(name)
            if len(done) == 3:
                nursery.cancel_scope.cancel()
            return trio.current_time() if sockets[name].receive() else inf

        nodes = [sock.schedule_turns(partial(turn, name), SLACK) for name, sock in sockets.items()]
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(node.wait)
            await trio.testing.wait_all_tasks_blocked()
            sockets["both"].send(b"a datagram", sockets["both"].address)
            for node in nodes:
                node.request(trio.current_time())
        for sock in sockets.values():
            sock.close()

    hosted(main)
    assert done == ["due", "both", "both"], "only the requested turn may follow"


@pytest.mark.usefixtures("long_rounds")
def test_calls_and_events_are_handled_during_long_round() -> None:
    done: list[str] = []

    async def main(loop: Loop) -> None:
        sockets = [bound() for _ in range(SOCKETS)]
        has_read = trio.Event()

        def read(sock: KernelDatagrams) -> None:
            if not done:
                loop.call(lambda: done.append("call"))
                call_soon(lambda function: function(), lambda: done.append("event"))
            done.append("read")
            sock.receive()
            if done.count("read") == len(sockets):
                has_read.set()

        for sock in sockets:
            loop.watch(sock._socket, EVENT_READ, partial(read, sock))
            sock.send(b"a datagram", sock.address)
        await has_read.wait()
        for sock in sockets:
            loop.forget(sock._socket)
            sock.close()

    hosted(main)
    assert done == ["read", "call", "event"] + ["read"] * (SOCKETS - 1)


@pytest.mark.usefixtures("long_rounds")
def test_socket_closed_mid_round_is_not_read(caplog: pytest.LogCaptureFixture) -> None:
    read: list[KernelDatagrams] = []

    async def main(loop: Loop) -> None:
        sockets = [bound() for _ in range(SOCKETS)]

        def close_all() -> None:
            for sock in sockets:
                loop.forget(sock._socket)
                sock.close()
            closed.set()

        def receive(sock: KernelDatagrams) -> None:
            if not read:
                loop.call(close_all)
            read.append(sock)
            sock.receive()

        closed = trio.Event()
        for sock in sockets:
            loop.watch(sock._socket, EVENT_READ, partial(receive, sock))
            sock.send(b"a datagram", sock.address)
        await closed.wait()

    hosted(main)
    assert len(read) == 1
    assert not caplog.records


async def test_slack_applies_only_to_shared_loop() -> None:
    loop, sockets = Loop(), [bound(), bound()]
    one, other = (SharedTurns(loop, sock, lambda: inf, SLACK) for sock in sockets)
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
    for sock in sockets:
        sock.close()


async def test_coordinators_sharing_thread_use_slack(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    next_deadline, given = Node.next_deadline, {0.0: 0}

    def record_slack(self: Node, slack: float = 0.0) -> float:
        given[slack] = given.get(slack, 0) + 1
        return next_deadline(self, slack)

    monkeypatch.setattr(Node, "next_deadline", record_slack)
    with trio.fail_after(LIMIT):
        async with gossipgroups.open_coordinator("one", seeds=()) as one:
            await one.create_group("g")
            assert set(given) == {0.0}
            async with gossipgroups.open_coordinator("two", seeds=[str(one.node.address)]):
                assert set(given) == {0.0, turns.SLACK * gossipgroups.Config.lan().probe_period}


def test_failing_turn_stops_only_its_node() -> None:
    async def main(loop: Loop) -> None:
        broken, healthy = bound(), bound()
        taken: list[float] = []

        def fail() -> float:
            if broken.receive():
                raise ZeroDivisionError
            return inf

        def healthy_turn() -> float:
            taken.append(trio.current_time())
            healthy.receive()
            return inf

        first, second = broken.schedule_turns(fail, SLACK), healthy.schedule_turns(healthy_turn, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(second.run)
            healthy.send(b"", broken.address)
            with pytest.raises(ZeroDivisionError):
                await first.run()
            before = len(taken)
            broken.send(b"", healthy.address)
            while len(taken) == before:
                await trio.sleep(0.001)
            second.end()
        broken.close()
        healthy.close()

    hosted(main)


def test_stopped_node_ignores_turn_requests() -> None:
    async def main(loop: Loop) -> None:
        datagrams = bound()
        node = SharedTurns(loop, datagrams, lambda: inf, SLACK)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.run)
            await trio.testing.wait_all_tasks_blocked()
            node.end()
        node.request(trio.current_time())
        assert loop._next_due() == inf
        datagrams.close()

    hosted(main)


def test_cross_thread_calls_run_in_order_without_loss() -> None:
    executed: list[tuple[int, int]] = []

    async def main(loop: Loop) -> None:
        def ordered(thread: int) -> None:
            for number in range(300):
                loop.call(lambda number=number: executed.append((thread, number)))  # type: ignore[misc]

        threads = [threading.Thread(target=ordered, args=(thread,)) for thread in range(3)]
        for thread in threads:
            thread.start()
        while len(executed) < 900:
            await trio.sleep(0.001)
        for thread in threads:
            thread.join()

    hosted(main)
    for thread in range(3):
        assert [number for which, number in executed if which == thread] == list(range(300))


def test_each_burst_of_calls_wakes_a_sleeping_loop_once() -> None:
    wakeups: list[bytes] = []
    executed: list[int] = []

    async def main() -> None:
        loop = Loop()
        select = loop._selector.select

        def select_during_burst(timeout: float) -> object:
            for number in range(10):
                loop.call(partial(executed.append, number))
            wakeups.append(loop._wake_receiver.recv(4096, socket.MSG_PEEK))
            return select(timeout)

        loop._selector.select = select_during_burst  # type: ignore[assignment]
        loop.run(lambda: len(wakeups) == 3)

    trio.run(main)
    assert wakeups == [b"\0"] * 3
    assert executed == list(range(10)) * 3


def test_call_after_exit_raises_run_finished_error() -> None:
    loops: list[Loop] = []

    async def main(loop: Loop) -> None:
        loops.append(loop)

    hosted(main)
    with pytest.raises(trio.RunFinishedError):
        loops[0].call(lambda: None)


def test_concurrent_shutdown_is_not_mistaken_for_lost_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    ending = Loop()

    def close_first(sock: socket.socket) -> int:  # simulates a concurrent close by the gossip thread
        sock.close()
        return 0

    assert not ending.has_lost_descriptors
    monkeypatch.setattr("gossipgroups.process.loop._inode", close_first)
    assert not ending.has_lost_descriptors
    ending._wake_receiver.close()
    ending._selector.close()


def test_outgoing_calls_share_one_wakeup_and_all_run() -> None:
    wakeups: list[Callable[[], object]] = []
    called: list[int] = []

    def call(number: int) -> None:
        called.append(number)
        if number == 2:
            raise KeyError(number)

    async def main(loop: Loop) -> None:
        done = trio.Event()

        def round_of_many() -> None:
            for number in range(5):
                call_soon(wakeups.append, partial(call, number))
            assert wakeups == []
            done.set()

        threadsafe_scheduler()(round_of_many)
        await done.wait()
        while not wakeups:
            await trio.sleep(0.001)

    hosted(main)
    (function,) = wakeups
    with pytest.raises(KeyError):
        function()
    assert called == [0, 1, 2, 3, 4]


async def test_call_in_runs_inline_and_skips_finished_run() -> None:
    called: list[str] = []
    call_in(trio.lowlevel.current_trio_token(), lambda: called.append("here"))
    assert called == ["here"]

    async def token() -> trio.lowlevel.TrioToken:
        return trio.lowlevel.current_trio_token()

    finished = await trio.to_thread.run_sync(trio.run, token)
    call_in(finished, lambda: called.append("there"))
    assert called == ["here"]


async def test_internal_error_spares_other_coordinators_in_thread(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    tick, broken = Node.tick, False

    def faulty_tick(self: Node, now: float, lag: float) -> None:
        if broken and self.state.own.name == "one":
            raise ZeroDivisionError("injected bug")
        tick(self, now, lag)

    monkeypatch.setattr(Node, "tick", faulty_tick)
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


async def test_coordinators_start_and_stop_while_thread_is_busy() -> None:
    with trio.fail_after(6 * LIMIT):
        async with gossipgroups.open_coordinator("stays", seeds=()) as resident:
            seed = str(resident.nodes()[0].address)
            await resident.create_group("g")

            async def work(until: trio.Event) -> None:
                while not until.is_set():
                    await resident.join_group("g")
                    await resident.leave_group("g")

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
            assert await resident.settle()
            assert resident.get_members("g") == frozenset()
