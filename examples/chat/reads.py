"""Forwards reads to a room's owner over a private port, because a history is too large for `ask_owner`."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

import gossipgroups as gg

from .rooms import GROUP, SHARDS, Shard


@asynccontextmanager
async def serve(coordinator: gg.BlockingCoordinator, shards: dict[int, Shard]) -> AsyncIterator[None]:
    """Answer reads of this worker's shards, and publish the port in its capabilities."""

    async def on_read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):  # without a reply if the shard has moved
            room, after, wait = json.loads(await reader.readline())
            if (shard := shards.get(gg.shard_of(room, SHARDS))) is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait), shard.changed:
                        await shard.changed.wait_for(lambda: len(shard.rooms.get(room, ())) > after)
                writer.write(json.dumps(list(shard.rooms.get(room, {}).items())[after:]).encode() + b"\n")

    # The port has no authentication, so it listens only on this machine.
    async with await asyncio.start_server(on_read, "127.0.0.1", 0) as server:
        await coordinator.update_capabilities(GROUP, {"address": server.sockets[0].getsockname()})
        yield


async def read(coordinator: gg.BlockingCoordinator, room: str, after: int, wait: float) -> bytes:
    """Forward a read to the room's owner, and return its JSON. Waits out a handover."""
    while True:
        owner = gg.runners(coordinator, GROUP, SHARDS).get(gg.shard_of(room, SHARDS), "")
        members = await coordinator.get_members_with_capabilities(GROUP)
        with suppress(KeyError, OSError):
            reader, writer = await asyncio.open_connection(*members[owner]["address"])
            with closing(writer):
                writer.write(json.dumps([room, after, wait]).encode() + b"\n")
                reply = await reader.read()
            if reply.endswith(b"\n"):  # otherwise the owner has refused, or has died
                return reply
        await asyncio.sleep(0.05)
