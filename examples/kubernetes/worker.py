"""The program of the manifests in this directory: workers that share 16 shards, which load slowly.

    uvicorn worker:app --port 8080

The workers of one machine find each other. The manifests set GOSSIP_URL to a URL with seeds.
SIGTERM drains a worker before it stops. Ctrl-C stops it at once.
"""

import asyncio
import logging
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from starlette.applications import Starlette
from starlette.routing import Mount

from gossipgroups import BlockingCoordinator, MemberLeftGroup, Share, get_coordinator, run_shards, share_state
from gossipgroups.web import make_app

GROUP = "workers"
SHARDS = 16
MAX_MOVES = 2
LOAD_TIMEOUT = float(os.environ.get("LOAD_TIMEOUT", "30"))
# The manifests set these two, because they must fit the pod's grace period.
DRAIN_WAIT = float(os.environ.get("DRAIN_WAIT", "0"))
DRAIN_DEADLINE = float(os.environ.get("DRAIN_DEADLINE", "10"))

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(name)s %(levelname)s %(message)s")
logger = logging.getLogger("worker")

share = Share(needs_state=True, max_moves=MAX_MOVES)


async def load(shard: int) -> dict[str, str]:
    """Read the shard's cache, index or model here. Use `asyncio.to_thread` for code that blocks."""
    await asyncio.sleep(float(os.environ.get("LOAD_SECONDS", "10")))
    return {}


async def clean_up(shard: int) -> None:
    logger.info("stopping shard %d", shard)
    await asyncio.sleep(0.5)  # save its offset here; the next owner starts afterwards
    logger.info("stopped shard %d", shard)


async def consume(shard: int) -> None:
    logger.info("started shard %d", shard)
    try:
        # A load that hangs keeps its shard down and uses up a move, which can delay even a rollback.
        async with asyncio.timeout(LOAD_TIMEOUT):
            state = await load(shard)
        share_state(state)  # the shard counts as loading until this call
        logger.info("loaded shard %d", shard)
        await asyncio.Event().wait()  # read the shard's queue here
    finally:
        # After an exception, the shard's one cancellation may still arrive, and must not cut this short.
        cleanup = asyncio.create_task(clean_up(shard))
        try:
            await asyncio.shield(cleanup)
        finally:
            await cleanup


def log_leave(event: MemberLeftGroup) -> None:
    logger.info("lost member %s (%s)", event.member_id, event.reason)


@contextmanager
def drain_on_sigterm() -> Iterator[None]:
    """Start a drain on SIGTERM, and pass the signal on to uvicorn only when the block has ended.

    A drain at the end of the lifespan would serve no requests, because uvicorn has closed its port by then.
    """
    is_terminating = False

    def drain(*_: object) -> None:
        nonlocal is_terminating
        is_terminating = True
        share.drain(DRAIN_WAIT, deadline=DRAIN_DEADLINE)

    stop_server = signal.signal(signal.SIGTERM, drain)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, stop_server)
        if is_terminating:
            signal.raise_signal(signal.SIGTERM)


async def work(coordinator: BlockingCoordinator) -> None:
    """Run this worker's shards. If this raises, the coordinator stops, and starts again after a pause."""
    coordinator.watch_leave_group(GROUP, log_leave)
    await coordinator.join_group(GROUP, create=True)
    logger.info("joined as %s", coordinator.member_id)
    with drain_on_sigterm():  # a worker that has not joined has nothing to drain, and stops at once
        await run_shards(coordinator, GROUP, SHARDS, consume, share=share)


coordinator = get_coordinator(os.environ.get("GOSSIP_URL", "gossip:///kubernetes-example"), on_ready=work)


@asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    """Join as soon as a seed replies, and leave after the last response."""
    async with coordinator:
        yield


app = Starlette(routes=[Mount("/", make_app(coordinator, ready=lambda: share.is_ready))], lifespan=lifespan)
