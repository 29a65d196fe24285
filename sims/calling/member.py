"""A member that both HAProxy and the transport call. Its arguments are its name, its address and the seed's.

A call takes `CALL_SECONDS`, and its reply is the member's name. Each line of standard input sets a `Mode`.
"""

import asyncio
import logging
import random
import sys
import threading
from collections.abc import Awaitable, Callable
from enum import StrEnum
from http import HTTPStatus
from types import FrameType
from typing import Any

import uvicorn

import gossipgroups
from gossipgroups.calling import Server

CLUSTER, GROUP = "calling-faults", "agents"
PORT = 8000
HEALTH_PATH = "/health"
CALL_SECONDS = 0.2


class Mode(StrEnum):
    """The requests that a member answers with 503."""

    HEALTHY = "none"
    FAILING_HALF = "half"
    FAILING_CALLS = "calls"
    FAILING_ALL = "all"


class Application:
    """The ASGI application."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.mode = Mode.HEALTHY
        self.is_stopping = False

    def read_modes(self) -> None:
        for line in sys.stdin:
            self.mode = Mode(line.strip())

    async def __call__(
        self, scope: dict[str, Any], _receive: object, send: Callable[[dict[str, Any]], Awaitable[None]]
    ) -> None:
        status = self._health() if scope["path"] == HEALTH_PATH else await self._work()
        await send({"type": "http.response.start", "status": status.value})
        await send({"type": "http.response.body", "body": self.name.encode()})

    def _health(self) -> HTTPStatus:
        if self.mode is Mode.FAILING_ALL:
            return HTTPStatus.SERVICE_UNAVAILABLE
        # With disable-on-404, HAProxy sends no more requests, but lets the open ones finish.
        return HTTPStatus.NOT_FOUND if self.is_stopping else HTTPStatus.OK

    async def _work(self) -> HTTPStatus:
        is_spared = self.mode is Mode.FAILING_HALF and random.random() < 0.5
        if self.mode is not Mode.HEALTHY and not is_spared:
            return HTTPStatus.SERVICE_UNAVAILABLE
        await asyncio.sleep(CALL_SECONDS)
        return HTTPStatus.OK


class CheckedServer(Server):
    """Announces its stop in the health check too, so that HAProxy gets the same notice as the group."""

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        assert isinstance(self.config.app, Application)
        self.config.app.is_stopping = True
        super().handle_exit(sig, frame)


async def serve(name: str, address: str, seed: str) -> None:
    application = Application(name)
    threading.Thread(target=application.read_modes, daemon=True).start()
    config = uvicorn.Config(application, host=address, port=PORT, lifespan="off", log_level="error")
    url = f"gossip://{seed}/{CLUSTER}?bind={address}:0&keys=plain"  # HAProxy calls the same port
    async with gossipgroups.get_coordinator(url, name) as coordinator:
        await CheckedServer(config, coordinator, GROUP).serve()


if __name__ == "__main__":
    logging.disable(logging.WARNING)  # the faults are intended
    asyncio.run(serve(*sys.argv[1:]))
