"""Follows a server's open requests, and tells those that a stop should wait for from subscriptions.

A request does work, and ends by itself. A subscription only reports what happens elsewhere, may never end,
and can be renewed at another member. Besides WebSockets, these streams are subscriptions:

- A GET's reply without a Content-Length: a browser's `EventSource`, the stream of a legacy MCP session, or a
  watch in NDJSON. Nothing shows whether such a reply will end, and its caller can repeat a GET.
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
        self._start_of_body = b""
        self._has_open_ended_reply = False

    def __str__(self) -> str:
        return f"{self._scope['method']} {self._scope['path']}"

    @property
    def is_subscription(self) -> bool:
        """Whether it is known to be a subscription, which is only once its reply has begun."""
        if self._scope["method"] == "GET":
            return self._has_open_ended_reply
        return SCOPE_MARK in self._scope and (self.is_mcp_listener or self._subscribes_to_task())

    @property
    def is_mcp_listener(self) -> bool:
        """Whether it is the one kind of subscription that never ends by itself."""
        return SCOPE_MARK in self._scope and self._header(b"mcp-method") == b"subscriptions/listen"

    def observe_body(self, receive: Any) -> Any:
        """Return a `receive` that also notes the start of the body, as the application reads it.

        Any request may be one of A2A, because the clients of A2A 0.3 send no header that says so.
        """

        async def receive_and_note() -> Any:
            message = await receive()
            self._start_of_body += message.get("body", b"")[: MAX_A2A_BODY - len(self._start_of_body)]
            return message

        return receive_and_note

    def observe_reply(self, send: Any) -> Any:
        """Return a `send` that also notes whether the reply begins without a length."""

        async def note_and_send(message: Any) -> None:
            if message["type"] == "http.response.start":
                names = (name.lower() for name, _ in message["headers"])  # `EventStreams` has made a list
                self._has_open_ended_reply = b"content-length" not in names
            await send(message)

        return note_and_send

    def _subscribes_to_task(self) -> bool:
        if self._scope["path"].endswith(A2A_PATH_SUFFIX):
            return True
        try:
            call = json.loads(self._start_of_body)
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
            await self._app(scope, request.observe_body(receive), request.observe_reply(send))
        finally:
            del self._open[request]
