"""Drives the TCP transport in the gossip loop."""

from collections.abc import Awaitable, Callable
from contextlib import ExitStack

import trio

from gossipgroups.config import Config
from gossipgroups.process.loop import host
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.transport.tcp.kernel import KernelConnections, open_connections
from gossipgroups.transport.udp.binding import open_datagrams
from tests.support.waiting import LIMIT

LOOPBACK = "127.0.0.1"


class Process:
    """Opens UDP sockets and TCP connections as the coordinators in one process would."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack = stack

    def open(self, config: Config = Config.lan(), bind: str = LOOPBACK) -> KernelConnections:
        datagrams = open_datagrams(Address(bind, 0))
        self._stack.callback(datagrams.close)
        connections = open_connections(datagrams, config)
        assert connections is not None
        return connections


def in_gossip_loop(test: Callable[[Process], Awaitable[None]]) -> None:
    async def main() -> None:
        with trio.fail_after(LIMIT), ExitStack() as stack:
            await test(Process(stack))

    host(main)


async def next_changes(connections: KernelConnections, count: int = 1) -> list[tuple[int, TcpEvent]]:
    """Wait for `count` state changes, and return them with their attempt numbers."""
    changes: list[tuple[Attempt, TcpEvent]] = []
    while len(changes) < count:
        changes += connections.changes()
        await trio.sleep(0.001)
    return [(attempt.number, change) for attempt, change in changes]
