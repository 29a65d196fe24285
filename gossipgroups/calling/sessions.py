"""Routes the requests of an MCP session to the member that issued its id.

The client sees the id with a prefix that stands for the member. Nothing is stored, so any process can route
the session.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterable
from typing import Any
from zlib import crc32

from gossipgroups.protocol.ids import encode_name

SESSION_HEADER = "mcp-session-id"
_RAW_HEADER = SESSION_HEADER.encode()
_PREFIX = re.compile(r"\A[0-9a-f]{8}~")


def find_session(headers: Iterable[tuple[bytes, bytes]]) -> str | None:
    """Return the session's id in raw headers, which is much faster than a failed lookup in httpx's."""
    for name, value in headers:
        if name.lower() == _RAW_HEADER:
            return value.decode("latin-1")
    return None


def prefix_of(member_id: str) -> str:
    """Return the prefix for the ids of a member's sessions."""
    return f"{crc32(encode_name(member_id)):08x}~"


def remove_prefix(session: str) -> str:
    """Return a session's id as its member knows it."""
    return _PREFIX.sub("", session)


class SessionPosts:
    """ASGI middleware that counts the open POSTs of sessions, whose tools may need their client's answers."""

    def __init__(self, app: Callable[[Any, Any, Any], Awaitable[None]]) -> None:
        self._app = app
        self.count = 0

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run a request."""
        if scope.get("method") != "POST" or find_session(scope["headers"]) is None:
            await self._app(scope, receive, send)
            return
        self.count += 1
        try:
            await self._app(scope, receive, send)
        finally:
            self.count -= 1
