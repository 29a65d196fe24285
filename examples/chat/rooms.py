"""Chat rooms, each of which lives in the memory of one worker. This module opens no sockets of its own."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import gossipgroups as gg

from .store import Store

GROUP, SHARDS = "chat", 16


class Shard:
    """The state of one run: the text of each post by room and id, in order."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self.rooms: dict[str, dict[str, str]] = defaultdict(dict)
        self.changed = asyncio.Condition()
        self.failed = asyncio.Event()


async def on_post(sender: str, post: list[str], target: gg.Target[Shard, str]) -> int | None:
    """Store a post and return its number, or `None` if it must be retried. Repeating an id is harmless."""
    shard, (post_id, text) = target.state, post
    room = shard.rooms[target.shard_key]
    async with shard.changed:
        if shard.failed.is_set():
            return None
        if post_id in room:
            return list(room).index(post_id) + 1
        try:
            await gg.to_thread_and_wait(shard.store.append, target.shard_key, post_id, text)
        except BaseException as error:
            shard.failed.set()  # memory may now differ from the store
            if isinstance(error, PermissionError):
                return None
            raise
        room[post_id] = text
        shard.changed.notify_all()
        return len(room)


@asynccontextmanager
async def serve(coordinator: gg.BlockingCoordinator, path: str) -> AsyncIterator[dict[int, Shard]]:
    """Run this worker's shards, and yield the loaded ones. If the job fails, the block is cancelled."""
    shards: dict[int, Shard] = {}

    async def run_shard(number: int) -> None:
        shard = Shard(Store(path, number, gg.fencing_token()))
        for room, post_id, text in await gg.to_thread_and_wait(shard.store.load):
            shard.rooms[room][post_id] = text
        gg.share_state(shard)
        shards[number] = shard
        try:
            await shard.failed.wait()
            raise RuntimeError("a write has failed")
        finally:
            del shards[number]

    coordinator.answer_owner(GROUP, "post", on_post, needs_state=True)
    async with coordinator, asyncio.TaskGroup() as tasks:
        await coordinator.join_group(GROUP, {}, create=True)
        job = tasks.create_task(gg.run_shards(coordinator, GROUP, SHARDS, run_shard))
        yield shards
        job.cancel()  # hands the shards over
