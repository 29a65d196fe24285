"""The program of the manifests in this directory: workers that share 16 shards and serve health checks.

    uvicorn worker:app --port 8080

The workers of one machine find each other. The manifests set GOSSIP_URL to a URL with seeds.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from starlette.applications import Starlette
from starlette.routing import Mount

from gossipgroups import BlockingCoordinator, MemberLeftGroup, get_coordinator, run_shards
from gossipgroups.web import make_app

GROUP = "workers"
SHARDS = 16

logging.basicConfig(level=logging.INFO, format="%(asctime)s %(process)d %(name)s %(levelname)s %(message)s")
logger = logging.getLogger("worker")


async def consume(shard: int) -> None:
    logger.info("started shard %d", shard)
    try:
        await asyncio.Event().wait()  # read the shard's queue here
    finally:
        await asyncio.sleep(0.5)  # save its offset here; the next owner starts afterwards
        logger.info("stopped shard %d", shard)


def log_leave(event: MemberLeftGroup) -> None:
    logger.info("lost member %s (%s)", event.member_id, event.reason)


async def work(coordinator: BlockingCoordinator) -> None:
    """Run this worker's shards. If this raises, the coordinator stops and the liveness probe fails."""
    coordinator.watch_leave_group(GROUP, log_leave)
    await coordinator.join_group(GROUP, create=True)
    logger.info("joined as %s", coordinator.member_id)
    await run_shards(coordinator, GROUP, SHARDS, consume, retry=True)


coordinator = get_coordinator(os.environ.get("GOSSIP_URL", "gossip:///kubernetes-example"), on_ready=work)


@asynccontextmanager
async def lifespan(app: Starlette) -> AsyncIterator[None]:
    """Join as soon as a seed replies, and hand the shards over when uvicorn receives SIGTERM."""
    async with coordinator:
        yield


app = Starlette(routes=[Mount("/", make_app(coordinator))], lifespan=lifespan)
