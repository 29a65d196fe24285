"""Chat rooms, each of which lives in the memory of one worker. This module needs no web framework."""

import asyncio
import json
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from dataclasses import dataclass, field

import gossipgroups as gg
from examples.chat.store import Store

GROUP, SHARDS = "chat", 16


@dataclass
class Shard:
    """The state of one run: the text of each post by room and id, in order."""

    store: Store
    rooms: defaultdict[str, dict[str, str]] = field(default_factory=lambda: defaultdict(dict))
    changed: asyncio.Condition = field(default_factory=asyncio.Condition)
    failed: asyncio.Event = field(default_factory=asyncio.Event)


async def on_post(sender: str, post: list[str], target: gg.Target[Shard, str]) -> int:
    """Store a post before acknowledging it, and return its number. Repeating an id is harmless."""
    shard, room, (post_id, text) = target.state, target.state.rooms[target.shard_key], post
    async with shard.changed:
        if post_id in room:
            return list(room).index(post_id) + 1
        try:
            await gg.to_thread_and_wait(shard.store.append, target.shard_key, post_id, text)
        except BaseException:
            shard.failed.set()  # the store may now differ from memory, or have a later owner
            raise
        room[post_id] = text
        shard.changed.notify_all()
        return len(room)


@asynccontextmanager
async def serve(coordinator: gg.BlockingCoordinator, path: str) -> AsyncIterator[None]:
    """Run this worker's shards, and a private port for replies that are too large for `ask_owner`."""
    readable: dict[int, Shard] = {}

    async def run_shard(number: int) -> None:
        shard = Shard(Store(path, number, gg.fencing_token()))
        for room, post_id, text in await gg.to_thread_and_wait(shard.store.load):
            shard.rooms[room][post_id] = text
        gg.share_state(shard)
        readable[number] = shard
        try:
            await shard.failed.wait()
            raise RuntimeError("a write has failed")  # the next run reloads the shard, with a new token
        finally:
            del readable[number]

    async def on_read(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):  # without a reply if the shard has moved
            room, after, wait = json.loads(await reader.readline())
            if (shard := readable.get(gg.shard_of(room, SHARDS))) is not None:
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait), shard.changed:
                        await shard.changed.wait_for(lambda: len(shard.rooms.get(room, ())) > after)
                writer.write(json.dumps(list(shard.rooms.get(room, {}).items())[after:]).encode() + b"\n")

    coordinator.answer_owner(GROUP, "post", on_post, needs_state=True)
    # The port has no authentication, so it listens only on this machine.
    async with coordinator, await asyncio.start_server(on_read, "127.0.0.1", 0) as server:
        await coordinator.join_group(GROUP, {"address": server.sockets[0].getsockname()}, create=True)
        job = asyncio.create_task(gg.run_shards(coordinator, GROUP, SHARDS, run_shard, retry=True))
        yield
        job.cancel()  # the coordinator hands the shards over before it leaves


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
