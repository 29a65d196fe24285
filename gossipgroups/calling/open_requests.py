"""Follows a server's open requests, and tells those that a stop should wait for from subscriptions.

A request does work, and ends by itself. A subscription only reports what happens elsewhere, may never end,
and can be renewed at another member. Besides WebSockets, these event streams are subscriptions:

- The reply to a GET, such as a browser's `EventSource`, or the stream of a legacy MCP session.
- MCP's `subscriptions/listen`. The protocol requires the header `Mcp-Method`, so the body is not needed.
- A2A's `SubscribeToTask`. It lasts as long as its task, which may wait for input for ever, or run elsewhere.

The event streams of MCP's `tools/call` and A2A's `SendStreamingMessage` end with their work.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from gossipgroups.calling.event_streams import SCOPE_MARK
from gossipgroups.calling.uvicorn_internals import App

A2A_PATH_SUFFIX = ":subscribe"
"""The REST binding names the method in the path."""
A2A_METHODS = ("SubscribeToTask", "tasks/resubscribe")
"""The JSON-RPC binding names it only in the body. The second name is that of A2A 0.3."""
MAX_A2A_BODY = 4096
"""Bytes. A subscription holds little more than a task's id, so a larger body is another method's."""


class OpenRequest:
    """An HTTP request whose handler has not returned."""

    def __init__(self, scope: dict[str, Any]) -> None:
        self._scope = scope
        self._a2a_body = b""

    def __str__(self) -> str:
        return f"{self._scope['method']} {self._scope['path']}"

    @property
    def is_subscription(self) -> bool:
        """Whether it is known to be a subscription, which is only once its reply has begun."""
        if SCOPE_MARK not in self._scope:
            return False
        return self._scope["method"] == "GET" or self.is_mcp_listener or self._subscribes_to_task()

    @property
    def is_mcp_listener(self) -> bool:
        """Whether it is the one kind of subscription that never ends by itself."""
        return SCOPE_MARK in self._scope and self._header(b"mcp-method") == b"subscriptions/listen"

    def observe_body(self, receive: Any) -> Any:
        """Return a `receive` that also notes the start of an A2A body, as the application reads it."""
        if self._header(b"a2a-version") is None:
            return receive

        async def receive_and_note() -> Any:
            message = await receive()
            self._a2a_body += message.get("body", b"")[: MAX_A2A_BODY - len(self._a2a_body)]
            return message

        return receive_and_note

    def _subscribes_to_task(self) -> bool:
        if self._scope["path"].endswith(A2A_PATH_SUFFIX):
            return True
        try:
            call = json.loads(self._a2a_body)
        except (ValueError, RecursionError):
            return False
        return isinstance(call, dict) and call.get("method") in A2A_METHODS

    def _header(self, wanted: bytes) -> bytes | None:
        return next((value for name, value in self._scope["headers"] if name == wanted), None)


class OpenRequests:
    """ASGI middleware that keeps the open HTTP requests. It must pass its scopes to `EventStreams`."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._open: dict[OpenRequest, None] = {}

    def list_work(self, among: Iterable[OpenRequest] | None = None) -> list[OpenRequest]:
        """Return the open requests that are no subscriptions, oldest first, or those in an earlier result."""
        candidates = self._open if among is None else among
        return [request for request in candidates if request in self._open and not request.is_subscription]

    def count_mcp_listeners(self) -> int:
        """Return the number of open requests for which any wait would be in vain."""
        return sum(request.is_mcp_listener for request in self._open)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run a request."""
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request = OpenRequest(scope)
        self._open[request] = None
        try:
            await self._app(scope, request.observe_body(receive), send)
        finally:
            del self._open[request]
