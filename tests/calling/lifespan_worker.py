"""A plain uvicorn server with a `Server` in its lifespan."""

import asyncio
import signal
from contextlib import asynccontextmanager, suppress

import uvicorn
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.responses import PlainTextResponse
from starlette.routing import Route

from gossipgroups.calling import Server
from tests.calling.world import GROUP, config_of


class Worker:
    """An application whose lifespan runs a `Server`, and the plain server that runs that lifespan."""

    def __init__(self, coordinator, member_id=None, port=0):
        async def greet(request):
            await asyncio.sleep(float(request.query_params.get("seconds", 0)))
            return PlainTextResponse(request.state.greeting)

        async def ticks():
            while True:
                yield "tick"
                await asyncio.sleep(1)

        async def stream(request):
            return EventSourceResponse(ticks())

        self.app = Starlette(routes=[Route("/", greet), Route("/ticks", stream)], lifespan=self._lifespan)
        self.server = Server(config_of(self.app, port=port, lifespan="auto"), coordinator, GROUP, member_id)
        self.host = uvicorn.Server(config_of(self.app, port=80, lifespan="on"))
        self.stages, self.signals = [], []

    @asynccontextmanager
    async def _lifespan(self, app):
        state = {"greeting": "hello"}
        self.stages.append("started")
        try:
            async with self.server.in_lifespan(state):
                yield state
        except Exception as error:
            self.stages.append(error)
            raise
        self.stages.append("ended")

    async def run(self):
        signal.signal(signal.SIGTERM, lambda number, _: self.signals.append(number))
        with suppress(SystemExit):  # after a failed startup
            await self.host.serve()
