"""The network runs a node's turns outside its task. A program must notice nothing but the lower cost."""

import logging
import socket
import threading
from contextlib import asynccontextmanager
from contextvars import ContextVar
from math import inf

import pytest
import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.testing import NotSimulated, Schedule, SimulatedNetwork
from gossipgroups.testing.real_threads import TASKS
from gossipgroups.testing.sockets import Packet
from gossipgroups.testing.threads import turns as virtual_time
from gossipgroups.transport.network import current_network

tenant = ContextVar("tenant", default=None)


@pytest.fixture
def network():
    return SimulatedNetwork(hosts=["alpha"])


async def node(network, on_turn, host="0.0.0.0", *, task_status=trio.TASK_STATUS_IGNORED):
    """Run a turn each second."""

    def turn():
        datagrams.receive()
        on_turn()
        return trio.current_time() + 1

    datagrams = await network.bind(Address(host, 7946))
    turns = datagrams.schedule_turns(turn, 0)
    task_status.started(turns)
    try:
        await turns.run()
    finally:
        datagrams.close()


@asynccontextmanager
async def running(network, *arguments):
    """Run a node in a process on alpha, and yield its scheduler."""
    with network:
        async with trio.open_nursery() as nursery:
            yield await nursery.start(network.run, "alpha", node, network, *arguments)
            nursery.cancel_scope.cancel()


async def test_turns_run_on_time_in_the_context_of_the_node_without_a_task(autojump_clock, network):
    seen = []

    def on_turn():
        seen.append((trio.current_time(), tenant.get(), trio.lowlevel.in_trio_task()))

    tenant.set("shop")
    async with running(network, on_turn):
        await trio.sleep(2.5)
    assert seen == [(0, "shop", True), (1, "shop", False), (2, "shop", False)]


async def test_simultaneous_requests_get_one_turn_which_replaces_the_timer(autojump_clock, network):
    times = []
    async with running(network, lambda: times.append(trio.current_time())) as turns:
        await trio.sleep(0.5)
        turns.request(trio.current_time())
        turns.request(trio.current_time())
        await trio.sleep(2.25)
    assert times == [0, 0.5, 1.5, 2.5]


async def test_packet_that_a_task_puts_in_the_socket_gets_a_turn_at_once(autojump_clock, network):
    """The firewalls of `sims.jobs` do so."""
    times, address = [], Address("10.0.0.1", 7946)
    async with running(network, lambda: times.append(trio.current_time())):
        await trio.sleep(0.5)
        network._udp.sockets[address].deliver(Packet(address, address, b""))
        await trio.sleep(0.25)
    assert times == [0, 0.5]


@pytest.mark.parametrize("busy", [False, True])
@pytest.mark.parametrize("bind", ["0.0.0.0", "10.0.0.1"])
async def test_paused_process_runs_its_overdue_turn_only_when_it_resumes_even_after_a_move(
    autojump_clock, network, busy, bind
):
    times = []
    async with running(network, lambda: times.append(trio.current_time()), bind):
        await trio.sleep(0.5)
        network.move("alpha", "10.0.0.9")
        await trio.sleep(1)
        network.pause("alpha", busy=busy)
        await trio.sleep(4)
        network.resume("alpha")
        await trio.sleep(1.25)
    assert [time for time in times if time > 1] == [5.5, 6.5]


async def test_process_that_crashes_in_a_turn_runs_no_other(autojump_clock, network):
    times = []

    def on_turn():
        times.append(trio.current_time())
        if len(times) == 2:
            network.crash("alpha")

    async with running(network, on_turn):
        await trio.sleep(5)
    assert times == [0, 1]


@pytest.mark.parametrize("error", [ValueError, pytest.fail.Exception])
async def test_error_in_a_turn_is_raised_in_the_task_of_the_node(autojump_clock, network, error):
    def on_turn():
        if trio.current_time() > 0:
            raise error("in a turn")

    with network, pytest.raises(error, match="in a turn"):
        await network.run("alpha", node, network, on_turn)
    assert trio.current_time() == 1


async def test_timers_outlive_the_last_bound_socket(autojump_clock, network):
    """A coordinator that was opened outside a process needs its turns to stop after a crash."""
    times = []
    with network:
        async with trio.open_nursery() as nursery:
            turns = await nursery.start(node, network, lambda: times.append(trio.current_time()), "10.0.0.1")
            network.crash("alpha")
            turns.due = inf  # as for a frozen node
            await trio.sleep(5)
            turns.request(trio.current_time())
            await trio.sleep(2.5)
            nursery.cancel_scope.cancel()
    assert times == [0, 5, 6, 7]


async def test_real_io_of_the_test_is_polled_while_only_nodes_run(autojump_clock, network):
    reader, writer = socket.socketpair()
    times = []

    def on_turn():
        times.append(trio.current_time())
        if len(times) == 5:
            writer.send(b"x")
        assert len(times) < 1000

    with reader, writer:
        async with running(network, on_turn):
            await trio.lowlevel.wait_readable(reader)


@pytest.mark.skipif(not TASKS.exists(), reason="only Linux reports whether a thread is asleep")
async def test_clock_waits_for_a_thread_that_a_turn_wakes(autojump_clock, network):
    woken, ended_at = threading.Event(), inf

    def work():
        woken.wait()
        sum(range(100_000))

    def on_turn():
        if trio.current_time() > 0:
            woken.set()

    async def program():
        nonlocal ended_at
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node, network, on_turn)
            await trio.to_thread.run_sync(work)
            ended_at = trio.current_time()
            nursery.cancel_scope.cancel()

    with network:
        await network.run("alpha", program)
    assert ended_at == 1


@pytest.mark.long
def test_log_handler_that_never_returns_to_a_turn_fails_the_test(monkeypatch):
    monkeypatch.setattr(virtual_time, "STALL_TIMEOUT", 0.3)

    class Stuck(logging.Handler):
        def emit(self, record):
            while trio.current_time() > 0:
                pass

    async def program(host):
        log = logging.Logger("program")
        log.addHandler(Stuck())
        await node(current_network.get(), lambda: log.error("a turn"))

    with pytest.raises(NotSimulated, match=r"(?s)stood still.*in emit"):
        Schedule(("alpha",)).play(program, within=5)
