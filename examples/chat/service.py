"""A chat service whose rooms are divided among its workers. SIGHUP restarts them, and SIGTTIN adds one.

python -m uvicorn examples.chat.service:app --workers 3 --timeout-worker-healthcheck 30
curl -X PUT localhost:8000/rooms/lobby/first-post --json '"Hello"'
curl 'localhost:8000/rooms/lobby?after=0&wait=5'
"""

import asyncio
import os
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import Body, FastAPI, HTTPException, Query, Response
from pydantic import NonNegativeInt

import gossipgroups as gg

from . import reads, rooms

coordinator = gg.get_coordinator(os.environ.get("GOSSIP_URL", "gossip:///chat"))


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Serve this worker's rooms. If their job fails, exit, because uvicorn would only log the error."""
    path = os.environ.get("CHAT_DATABASE", "chat.db")
    async with rooms.serve(coordinator, path) as shards, reads.serve(coordinator, shards):
        try:
            yield
        except asyncio.CancelledError:  # the job has failed
            signal.raise_signal(signal.SIGTERM)  # uvicorn replaces this worker
            raise


app = FastAPI(lifespan=lifespan)


@app.put("/rooms/{room}/{post_id}")
async def post(room: str, post_id: str, text: Annotated[str, Body()]) -> int:
    """Add a post, and return its number. After status 503, repeat it with the same id."""
    try:
        number = await coordinator.ask_owner(rooms.GROUP, "post", [post_id, text], shard_key=room)
    except (gg.AskFailed, gg.InvalidValue, gg.LimitExceeded) as error:
        raise HTTPException(503 if isinstance(error, gg.AskFailed) else 422, str(error)) from error
    if number is None:
        raise HTTPException(503, "the room is reloading; try again")
    return int(number)


@app.get("/rooms/{room}")
async def read(
    room: str, after: NonNegativeInt = 0, wait: Annotated[float, Query(ge=0, le=5)] = 0
) -> Response:
    """Return the id and text of the posts after a number. Waits up to `wait` seconds for the next one."""
    try:
        async with asyncio.timeout(wait + 5):
            return Response(await reads.read(coordinator, room, after, wait), media_type="application/json")
    except TimeoutError as error:
        raise HTTPException(503, "the room has no owner; try again") from error
