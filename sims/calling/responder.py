"""Hosts the members that `cost.py` calls. Each has a port of its own, and replies at once.

It prints its node's address and the ports as one line of JSON, and runs until its standard input ends.
"""

from __future__ import annotations

import asyncio
import json
import sys

import gossipgroups

CLUSTER = "calling-cost"
REPLY = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok"


def group_of(size: int) -> str:
    """Return the name of the group that has this many members."""
    return f"group-{size}"


def member_of(port: int) -> str:
    """Return the id of the member that has this port."""
    return f"member-{port}"


class Responder(asyncio.BufferedProtocol):
    """Answers requests without a body. It parses nothing, so that it leaves the processor to the caller."""

    def __init__(self) -> None:
        self._buffer = bytearray(4096)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        self._transport.write(REPLY * self._buffer.count(b"\r\n\r\n", 0, nbytes))


async def serve(sizes: list[int]) -> None:
    loop = asyncio.get_running_loop()
    servers = [await loop.create_server(Responder, "127.0.0.1") for _ in range(max(sizes))]
    ports = [server.sockets[0].getsockname()[1] for server in servers]
    async with gossipgroups.get_coordinator(f"gossip:///{CLUSTER}?bind=127.0.0.1:0", seeds=()) as coordinator:
        for size in sizes:
            for port in ports[:size]:
                await coordinator.join_group(
                    group_of(size), {"port": port}, member_id=member_of(port), create=True
                )
        print(json.dumps({"seed": str(coordinator.node.address), "ports": ports}), flush=True)
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(serve([int(size) for size in sys.argv[1:]]))
