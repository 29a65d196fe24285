"""TCP connections of the operating system: what is reported of them, and what strangers can do."""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial

import pytest
import trio

from gossipgroups.config import Config
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, Change
from gossipgroups.transport.reactor.loop import host
from gossipgroups.transport.tcp.kernel import MOST_ACCEPTED, KernelConnections, open_connections
from gossipgroups.transport.udp.binding import open_datagrams
from tests.support.waiting import LIMIT, free_port

LOOPBACK = "127.0.0.1"


class Process:
    """What the coordinators of one process have: a UDP socket each, and connections."""

    def __init__(self, nursery: trio.Nursery, stack: ExitStack) -> None:
        self._nursery = nursery
        self._stack = stack

    async def open(self, config: Config = Config.lan(), bind: str = LOOPBACK) -> KernelConnections:
        datagrams = await open_datagrams(Address(bind, 0), self._nursery)
        self._stack.callback(datagrams.close)
        connections = open_connections(datagrams, config)
        assert connections is not None
        return connections


def in_gossip_loop(test: Callable[[Process], Awaitable[None]]) -> None:
    async def main() -> None:
        with trio.fail_after(LIMIT), ExitStack() as stack:
            async with trio.open_nursery() as nursery:
                await test(Process(nursery, stack))
                nursery.cancel_scope.cancel()

    host(main)


async def next_changes(connections: KernelConnections, count: int = 1) -> list[tuple[int, Change]]:
    """The numbers of the next attempts of which something is reported, and what."""
    changes: list[tuple[Attempt, Change]] = []
    while len(changes) < count:
        changes += connections.changes()
        await trio.sleep(0.001)
    return [(attempt.number, change) for attempt, change in changes]


def test_an_attempt_opens_ends_and_is_refused() -> None:
    async def test(process: Process) -> None:
        here = await process.open()
        there = await process.open(bind="127.0.0.2")
        listener = Address("127.0.0.2", there.port)
        woken = []
        here.use(lambda: woken.append(True))
        here.hold([Attempt(listener, 1)])
        assert await next_changes(here) == [(1, Change.OPENED)]
        here.hold([Attempt(listener, 1), Attempt(listener, 2)])
        assert await next_changes(here) == [(2, Change.OPENED)]
        there.close()
        assert sorted(await next_changes(here, 2)) == [(1, Change.ENDED), (2, Change.ENDED)]
        here.hold([Attempt(listener, 3)])
        assert await next_changes(here) == [(3, Change.REFUSED)]
        assert len(woken) == 5
        here.close()

    in_gossip_loop(test)


def test_the_coordinators_of_a_process_share_one_listener() -> None:
    async def test(process: Process) -> None:
        first, second = await process.open(), await process.open()
        assert first.port == second.port
        with socket.create_connection((LOOPBACK, first.port), timeout=LIMIT) as stranger:
            first.close()
            await trio.sleep(0.01)
            stranger.setblocking(False)
            with pytest.raises(BlockingIOError):
                stranger.recv(1)
            second.close()
            stranger.settimeout(LIMIT)
            assert stranger.recv(1) == b""
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, first.port), timeout=LIMIT)

    in_gossip_loop(test)


def test_a_listener_that_says_something_is_not_one_of_ours() -> None:
    async def test(process: Process) -> None:
        here = await process.open()
        with socket.create_server((LOOPBACK, 0)) as server:
            here.hold([Attempt(Address(*server.getsockname()), 1)])
            assert await next_changes(here) == [(1, Change.OPENED)]
            accepted, _ = server.accept()
            with accepted:
                accepted.send(b"SSH-2.0-")
                assert await next_changes(here) == [(1, Change.FAILED)]
                with pytest.raises(ConnectionResetError):
                    accepted.recv(1)
        here.close()

    in_gossip_loop(test)


def test_strangers_do_not_push_out_others_and_may_not_talk() -> None:
    async def test(process: Process) -> None:
        here = await process.open()
        listener = (LOOPBACK, here.port)
        with ExitStack() as stack:

            async def connect(source: str) -> socket.socket:
                # In a thread, so that the loop can accept it.
                call = partial(socket.create_connection, listener, LIMIT, source_address=(source, 0))
                return stack.enter_context(await trio.to_thread.run_sync(call))

            honest = [await connect(f"127.0.0.{place}") for place in range(2, 5)]
            many = [await connect("127.0.0.9") for _ in range(MOST_ACCEPTED)]
            for each in many[-3:]:
                assert await trio.to_thread.run_sync(each.recv, 1) == b"", "there are too many from this host"
            many[0].send(b"GET / HTTP/1.1\r\n\r\n")
            with pytest.raises(ConnectionResetError):
                await trio.to_thread.run_sync(many[0].recv, 1)
            honest.append(await connect("127.0.0.7"))
            honest.append(await connect("127.0.0.8"))  # in the place of one of the many
            assert await trio.to_thread.run_sync(many[1].recv, 1) == b""
            for each in honest:
                each.setblocking(False)
                with pytest.raises(BlockingIOError):
                    each.recv(1)
        here.close()

    in_gossip_loop(test)


def test_a_listener_takes_the_port_of_its_settings_or_any_if_that_is_in_use() -> None:
    async def test(process: Process) -> None:
        config = Config.lan().but(listener_port=free_port())
        first = await process.open(config)
        assert first.port == config.listener_port
        other = await process.open(config, bind="127.0.0.2")
        assert other.port == config.listener_port
        first.close()
        with socket.create_server((LOOPBACK, config.listener_port)):
            again = await process.open(config)
            assert again.port != config.listener_port
            again.close()
        other.close()

    in_gossip_loop(test)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs os.fork")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # it has threads: the child only reads
def test_a_forked_child_neither_keeps_nor_ends_the_connections() -> None:
    async def test(process: Process) -> None:
        here, there = await process.open(), await process.open(bind="127.0.0.2")
        here.hold([Attempt(Address("127.0.0.2", there.port), 1)])
        assert await next_changes(here) == [(1, Change.OPENED)]
        reader, writer = os.pipe()
        child = os.fork()
        if not child:
            os.close(writer)
            os.read(reader, 1)  # until the parent has closed the pipe, or has died
            os._exit(0)
        os.close(reader)
        try:
            await trio.sleep(0.02)
            assert here.changes() == []
            there.close()
            assert await next_changes(here) == [(1, Change.ENDED)]
        finally:
            os.close(writer)
            os.waitpid(child, 0)
        here.close()

    in_gossip_loop(test)
