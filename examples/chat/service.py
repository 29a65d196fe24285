"""A chat service whose rooms are divided among its workers. SIGHUP restarts them, and SIGTTIN adds one.

python -m uvicorn examples.chat.service:app --workers 3 --timeout-worker-healthcheck 30
curl -X PUT localhost:8000/rooms/lobby/first-post --json '"Hello"'
curl 'localhost:8000/rooms/lobby?after=0&wait=5'
"""

import asyncio
import os
from typing import Annotated

from fastapi import Body, FastAPI, HTTPException, Query, Response
from pydantic import NonNegativeInt

import gossipgroups as gg
from examples.chat import rooms

coordinator = gg.get_coordinator(os.environ.get("GOSSIP_URL", "gossip:///chat"))
app = FastAPI(lifespan=lambda app: rooms.serve(coordinator, os.environ.get("CHAT_DATABASE", "chat.db")))


@app.put("/rooms/{room}/{post_id}")
async def post(room: str, post_id: str, text: Annotated[str, Body()]) -> int:
    """Add a post, and return its number. After status 503, repeat it with the same id."""
    try:
        return int(await coordinator.ask_owner(rooms.GROUP, "post", [post_id, text], shard_key=room))
    except (gg.AskFailed, gg.InvalidValue, gg.LimitExceeded) as error:
        raise HTTPException(503 if isinstance(error, gg.AskFailed) else 422, str(error)) from error


@app.get("/rooms/{room}")
async def read(
    room: str, after: NonNegativeInt = 0, wait: Annotated[float, Query(ge=0, le=5)] = 0
) -> Response:
    """Return the id and text of the posts after a number. Waits up to `wait` seconds for the next one."""
    try:
        async with asyncio.timeout(wait + 5):
            return Response(await rooms.read(coordinator, room, after, wait), media_type="application/json")
    except TimeoutError as error:
        raise HTTPException(503, "the room has no owner; try again") from error
