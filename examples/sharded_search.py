"""A search service whose index is sharded across workers. Run this in several terminals, and kill some:

    python examples/sharded_search.py arrow

`run_shards` divides the names of the Unicode characters among the workers, and `ask` sends a query to all of
them (scatter-gather). Whenever `views` shows a change, each worker counts the names that contain its word.
The property test is in `tests/integration/test_example_properties.py`.
"""

import argparse
import asyncio
import unicodedata
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from gossipgroups import BlockingCoordinator, get_coordinator, run_shards

GROUP = "search"
SHARDS = 8
CODE_POINTS = range(0x2000, 0x2C00)
"""The blocks of punctuation and symbols."""


async def count(coordinator: BlockingCoordinator, word: str) -> int | None:
    """Return the number of names that contain `word`, or `None` if a shard is unavailable."""
    replies = await coordinator.ask(GROUP, "count", word.upper(), timeout=2)
    # Count shards, not workers: a shard has no owner while it moves, and may have two after a partition.
    counts = {shard: matches for reply in replies.values.values() for shard, matches in reply}
    return sum(counts.values()) if len(counts) == SHARDS else None


async def work(coordinator: BlockingCoordinator, word: str, report: Callable[[str], None]) -> None:
    """Serve a part of the index, and search the entire index after each membership change."""
    index: dict[int, list[str]] = {}

    async def serve(shard: int) -> None:
        await asyncio.sleep(0.2)  # a real worker would load the shard from storage here
        index[shard] = [unicodedata.name(chr(point), "") for point in CODE_POINTS[shard::SHARDS]]
        try:
            await asyncio.Event().wait()
        finally:
            del index[shard]

    def count_locally(sender: str, query: str) -> list[list[int]]:
        return [[shard, sum(query in name for name in names)] for shard, names in index.items()]

    coordinator.answer(GROUP, "count", count_locally)  # before joining, so that no query finds it missing
    await coordinator.join_group(GROUP, create=True)
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(run_shards(coordinator, GROUP, SHARDS, serve))
        async for view in coordinator.views(GROUP):
            while (matches := await count(coordinator, word)) is None:
                report("some shards are unavailable; retrying")
                await asyncio.sleep(1)
            report(f"{matches} names contain {word!r}; workers: {' '.join(sorted(view.members))}")


async def main(url: str, word: str) -> None:
    async with get_coordinator(url) as coordinator:
        await work(coordinator, word, partial(print, flush=True))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Search an index that is sharded across workers.")
    parser.add_argument("word", help="the text to find in the names of Unicode symbols")
    parser.add_argument("url", nargs="?", default="gossip://", help="the cluster (default: %(default)s)")
    arguments = parser.parse_args()
    with suppress(KeyboardInterrupt):
        asyncio.run(main(arguments.url, arguments.word))
