"""ASGI middleware that cuts off server-sent event streams, so that their clients see an error.

Such a stream may be endless, so a stop cannot wait for it. If it ended in the regular way, its client would
take half a reply for the whole.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from gossipgroups.calling.loops import TimeLimit
from gossipgroups.calling.sse_starlette_internals import StreamGuard

Send = Callable[[Any], Awaitable[None]]

MEDIA_TYPE = b"text/event-stream"
SCOPE_MARK = "gossipgroups.event_stream"
"""A key in the scope of an event stream. It outlasts the request, as the stream's unsent data may."""


class EventStreams:
    """Wraps an application, and keeps track of its open event streams."""

    def __init__(self, app: Callable[[Any, Any, Send], Awaitable[None]], guard: StreamGuard) -> None:
        self._app, self._guard = app, guard
        self._open: dict[TimeLimit, Any] = {}
        """The address of each open stream's client."""
        self._is_cutting = False

    def cut_off(self) -> set[Any]:
        """Cancel the open streams, and any that start later. Return the open ones' client addresses."""
        self._is_cutting = True
        for limit in self._open:
            limit.set(0)
        return set(self._open.values())

    async def __call__(self, scope: Any, receive: Any, send: Send) -> None:
        """Run a request. If it is cut off, the server closes the connection in the middle of the body."""
        limit, request_task = TimeLimit(), asyncio.current_task()
        client = scope.get("client")  # before middleware for proxies replaces it
        self._guard.cover_request()

        async def send_unless_cut(message: Any) -> None:
            if message["type"] == "http.response.start":
                headers = list(message.get("headers", ()))  # they may be an iterator
                message = {**message, "headers": headers}
                if _is_event_stream(headers):
                    scope[SCOPE_MARK] = True
                    self._add(limit, client)
            if not limit.has_expired:  # a `finally` in the application must not complete the body
                await send(message)
            elif _has_swallowed_cancellation(request_task):
                raise asyncio.CancelledError
            if message["type"] == "http.response.body" and not message.get("more_body"):
                self._open.pop(limit, None)  # a background task may follow the reply

        try:
            async with limit:
                await self._app(scope, receive, send_unless_cut)
        except TimeoutError:
            if not limit.has_expired:
                raise
        finally:
            self._open.pop(limit, None)

    def _add(self, limit: TimeLimit, client: Any) -> None:
        self._guard.refresh()  # this request may have imported sse-starlette
        self._open[limit] = client
        if self._is_cutting:
            limit.set(0)


def _has_swallowed_cancellation(cancelled_task: asyncio.Task[Any] | None) -> bool:
    """Return whether the caller is a cancelled task that carries on, as after `wait_for` on Python 3.11."""
    is_that_task = asyncio.current_task() is cancelled_task  # another task may send to many streams
    is_cleaning_up = sys.exception() is not None  # a second cancellation would end its `finally` early
    return is_that_task and not is_cleaning_up


def _is_event_stream(headers: list[tuple[bytes, bytes]]) -> bool:
    return any(
        name.lower() == b"content-type" and value[: len(MEDIA_TYPE)].lower() == MEDIA_TYPE
        for name, value in headers
    )
