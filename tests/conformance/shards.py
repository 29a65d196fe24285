"""Records where the shards of a job run."""

import threading


class Shards:
    """Records which member runs each shard, from its start to the end of its cleanup."""

    def __init__(self, host):
        self._host = host
        self._locks = [threading.Lock() for _ in range(6)]
        self._owners = {}

    def owners(self):
        return "".join(sorted(self._owners.copy().values()))

    async def consume(self, member, shard=0):
        assert self._locks[shard].acquire(blocking=False), f"shard {shard} runs twice"
        self._owners[shard] = member.member_id
        try:
            await self._host.forever()
        finally:
            with self._host.shield():
                await self._host.sleep(0.02)  # long enough for a successor to start too early
            del self._owners[shard]
            self._locks[shard].release()
