"""The work of a member, whichever protocol carries it. A call's id is the client's name and a number."""

import asyncio
from collections.abc import AsyncIterator

from tests.sdks.journal import Journal

GROUPS = ("agents", "http2", "grpc")
"""A member runs one server for each."""
WEB_ADDRESS = "127.0.0.1:8000"
"""Where gunicorn listens, on the callers' host."""
CONCURRENCY = 5
"""The open calls of each client. With fewer, a member that holds one would never be the least loaded."""
PARTS = ["one", "two", "three"]
"""The whole reply to a call."""
PART_SECONDS = 0.5
PATIENCE = 300
"""Seconds for each wait. On a busy machine a connection may time out, and its member is then avoided."""


def client_of(call: str) -> str:
    return call.partition("/")[0]


class Work:
    def __init__(self, member: str, journal: Journal) -> None:
        self._member, self._journal = member, journal
        self._held_clients = set()

    async def parts(self, call: str) -> AsyncIterator[str]:
        self._journal.write("received", call=call, member=self._member)
        first, *others = PARTS
        yield first
        await self._hold_if_asked(call)
        for part in others:
            await asyncio.sleep(PART_SECONDS)
            yield part

    async def text(self, call: str) -> str:
        return " ".join([part async for part in self.parts(call)])

    async def _hold_if_asked(self, call: str) -> None:
        """Hold only one call of each client, so that its others still race with the fault."""
        flag, client = self._journal.hold_flag(self._member), client_of(call)
        if flag.exists() and client not in self._held_clients:
            self._held_clients.add(client)
            self._journal.write("held", call=call, member=self._member)
            while flag.exists():
                await asyncio.sleep(0.05)
