"""A web service with a periodic job in one of its workers. In a partition, one worker on each side runs it.

    python -m uvicorn examples.web_workers.service:app --workers 4

The workers of one machine find each other. For more machines, set GOSSIP_URL to a URL with seeds.
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

from fastapi import FastAPI, Request

from gossipgroups import BlockingCoordinator, get_coordinator, run_in_one

CLUSTER = os.environ.get("GOSSIP_URL", "gossip:///web-workers")
GROUP = "workers"
JOB_INTERVAL = 1.0

logger = logging.getLogger("uvicorn.error")


async def send_reminders(coordinator: BlockingCoordinator) -> None:
    """Run the periodic job. A real service would send emails and record them in its database."""
    try:
        # Inside the `try`, because cancelling the wait does not undo the update.
        await coordinator.update_capabilities(GROUP, capabilities(runs_job=True))
        while True:
            logger.info("process %d sends reminders", os.getpid())
            await asyncio.sleep(JOB_INTERVAL)
    finally:
        await coordinator.update_capabilities(GROUP, capabilities(runs_job=False))


def capabilities(runs_job: bool) -> dict[str, Any]:
    """Return the capabilities that this worker advertises."""
    return {"pid": os.getpid(), "runs_job": runs_job}


@asynccontextmanager
async def membership(app: FastAPI) -> AsyncIterator[dict[str, Any]]:
    """Keep this worker in the group while it serves requests."""
    async with get_coordinator(CLUSTER, f"{socket.gethostname()}-{os.getpid()}") as coordinator:
        await coordinator.join_group(GROUP, capabilities(runs_job=False), create=True)
        job = partial(send_reminders, coordinator)
        periodic = asyncio.create_task(run_in_one(coordinator, GROUP, job))
        yield {"coordinator": coordinator}
        periodic.cancel()  # the coordinator waits for the job's cleanup before it leaves


app = FastAPI(lifespan=membership)


@app.get("/workers")
async def workers(request: Request) -> dict[str, Any]:
    """Return the live workers. Any worker can serve this request."""
    coordinator: BlockingCoordinator = request.state.coordinator
    return await coordinator.get_members_with_capabilities(GROUP)
