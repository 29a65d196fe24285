"""ASGI middleware that cuts off server-sent event streams, so that their clients see an error.

If a stream ended in the regular way, its client would take half a reply for the whole.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple

from gossipgroups.calling.loops import TimeLimit
from gossipgroups.calling.server.open_requests import EVENT_STREAM_MARK, ends_reply
from gossipgroups.calling.server.sse_starlette_internals import StreamGuard

Send = Callable[[Any], Awaitable[None]]


class _Stream(NamedTuple):
    scope: dict[str, Any]
    client: Any
    """The client's address."""


class EventStreams:
    """Wraps `OpenRequests`, and keeps track of the open event streams, whose scopes that has marked."""

    def __init__(self, app: Callable[[Any, Any, Send], Awaitable[None]], guard: StreamGuard) -> None:
        self._app, self._guard = app, guard
        self._open: dict[TimeLimit, _Stream] = {}
        self._marks_to_cut: set[str] = set()

    def cut_off(self, mark: str) -> set[Any]:
        """Cancel the streams that have a mark in their scope, also those that start later.

        Return the addresses of the clients that have lost all their streams. With HTTP/2, one has several.
        """
        self._marks_to_cut.add(mark)
        cut_clients, spared_clients = set(), set()
        for limit, stream in self._open.items():
            if mark in stream.scope:
                limit.set(0)
                cut_clients.add(stream.client)
            else:
                spared_clients.add(stream.client)
        return cut_clients - spared_clients

    async def __call__(self, scope: Any, receive: Any, send: Send) -> None:
        """Run a request. If it is cut off, the server closes the connection in the middle of the body."""
        limit, request_task = TimeLimit(), asyncio.current_task()
        client = scope.get("client")  # before middleware for proxies replaces it
        self._guard.cover_request()

        async def send_unless_cut(message: Any) -> None:
            if message["type"] == "http.response.start" and EVENT_STREAM_MARK in scope:
                self._add(limit, _Stream(scope, client))
            if not limit.has_expired:  # a `finally` in the application must not complete the body
                await send(message)
            elif _has_swallowed_cancellation(request_task):
                raise asyncio.CancelledError
            if ends_reply(message):
                self._open.pop(limit, None)  # a background task may follow the reply

        try:
            async with limit:
                await self._app(scope, receive, send_unless_cut)
        except TimeoutError:
            if not limit.has_expired:
                raise
        finally:
            self._open.pop(limit, None)

    def _add(self, limit: TimeLimit, stream: _Stream) -> None:
        self._guard.refresh()  # this request may have imported sse-starlette
        self._open[limit] = stream
        if any(mark in stream.scope for mark in self._marks_to_cut):
            limit.set(0)


def _has_swallowed_cancellation(cancelled_task: asyncio.Task[Any] | None) -> bool:
    """Return whether the caller is a cancelled task that has discarded its cancellation."""
    is_that_task = asyncio.current_task() is cancelled_task  # another task may send to many streams
    is_cleaning_up = sys.exception() is not None  # a second cancellation would end its `finally` early
    return is_that_task and not is_cleaning_up
