"""Follows a server's open requests, and tells the work that a stop must finish from subscriptions.

Work ends by itself. A subscription only reports what happens elsewhere, may never end, and can be renewed at
another member. Besides WebSockets, these event streams are subscriptions:

- The reply to a GET, such as a browser's `EventSource`, or the stream of a legacy MCP session.
- MCP's `subscriptions/listen`. The protocol requires the header `Mcp-Method`, so the body is not needed.
- A2A's `SubscribeToTask`. It lasts as long as its task, which may wait for input for ever, or run elsewhere.

The event streams of a model's reply, MCP's `tools/call` and A2A's `SendStreamingMessage` are work.

Nothing shows whether another GET's reply of unknown length is an export or a feed. It counts as work, because
a delayed stop does less harm than a lost reply. Only the wait for conversations leaves it out.
"""

import json
from collections.abc import Iterable
from typing import Any

from gossipgroups.api.stop_steps import in_request
from gossipgroups.calling.rules.sessions import find_session
from gossipgroups.calling.server.uvicorn_internals import App

EVENT_STREAM_MARK = "gossipgroups.event_stream"
"""A key in the scope of an event stream. It outlasts the request, as the stream's unsent data may."""
SUBSCRIPTION_MARK = "gossipgroups.subscription"
"""A further key in the scope of an event stream that is a subscription."""
SENT_MESSAGES = "gossipgroups.sent_messages"
"""The key of a count in each scope, which shows whether a reply makes progress."""

EVENT_STREAM_TYPE = b"text/event-stream"
DOWNLOAD_HEADERS = (b"content-length", b"content-encoding", b"content-disposition")
"""A reply with any of these is no feed. Compression removes the length that an application has set."""
STATUSES_WITHOUT_BODY = (204, 304)
A2A_PATH_SUFFIX = ":subscribe"
"""The REST binding names the method in the path."""
A2A_METHODS = ("SubscribeToTask", "tasks/resubscribe")
"""The JSON-RPC binding names it only in the body. The second name is that of A2A 0.3."""
MAX_A2A_BODY = 4096
"""Bytes. A subscription holds little more than a task's id, so a larger body is another method's."""


class OpenRequest:
    """An HTTP request whose handler has not returned.

    It is work until its reply has begun, and again once that has ended, because a background task may follow.
    """

    def __init__(self, scope: dict[str, Any]) -> None:
        self._scope = scope
        self._start_of_body = b""
        self.is_subscription = False
        self.may_be_feed = False
        """Whether it is sending a reply to a GET, and nothing shows that the reply will end."""

    def __str__(self) -> str:
        return f"{self._scope['method']} {self._scope['path']}"

    @property
    def is_mcp_listener(self) -> bool:
        """Whether it is the one kind of subscription that never ends by itself."""
        return self.is_subscription and self._asks_to_listen()

    @property
    def is_session_post(self) -> bool:
        """Whether it is a POST that belongs to an MCP session."""
        return self._scope["method"] == "POST" and find_session(self._scope["headers"]) is not None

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
        """Return a `send` that also notes the kind of the reply, and passes its headers on as a list."""

        async def note_and_send(message: Any) -> None:
            if message["type"] == "http.response.start":
                message = {**message, "headers": list(message.get("headers", ()))}  # they may be an iterator
                self._classify(message["status"], {name.lower(): value for name, value in message["headers"]})
            await send(message)
            self._scope[SENT_MESSAGES] = self._scope.get(SENT_MESSAGES, 0) + 1
            if ends_reply(message):
                self.is_subscription = self.may_be_feed = False

        return note_and_send

    def _classify(self, status: int, headers: dict[bytes, bytes]) -> None:
        if status in STATUSES_WITHOUT_BODY:
            return
        is_get = self._scope["method"] == "GET"
        self.may_be_feed = is_get and not any(name in headers for name in DOWNLOAD_HEADERS)
        if headers.get(b"content-type", b"").lower().startswith(EVENT_STREAM_TYPE):
            self._scope[EVENT_STREAM_MARK] = True
            if is_get or self._asks_to_listen() or self._subscribes_to_task():
                self.is_subscription = self._scope[SUBSCRIPTION_MARK] = True

    def _asks_to_listen(self) -> bool:
        return self._header(b"mcp-method") == b"subscriptions/listen"

    def _subscribes_to_task(self) -> bool:
        if self._scope["path"].endswith(A2A_PATH_SUFFIX):
            return True
        try:
            call = json.loads(self._start_of_body)
        except ValueError, RecursionError:
            return False
        return isinstance(call, dict) and call.get("method") in A2A_METHODS

    def _header(self, wanted: bytes) -> bytes | None:
        return next((value for name, value in self._scope["headers"] if name == wanted), None)


class OpenRequests:
    """ASGI middleware that keeps the open HTTP requests, and marks the scopes of event streams."""

    def __init__(self, app: App) -> None:
        self._app = app
        self._open: dict[OpenRequest, None] = {}

    def list_work(self, among: Iterable[OpenRequest] | None = None) -> list[OpenRequest]:
        """Return the open requests that are no subscriptions, oldest first, or those in an earlier result."""
        candidates = self._open.copy() if among is None else among  # the gossip loop calls this too
        return [request for request in candidates if request in self._open and not request.is_subscription]

    def list_finite_work(self, among: Iterable[OpenRequest] | None = None) -> list[OpenRequest]:
        """Return the result of `list_work`, without the replies that may be feeds."""
        return [request for request in self.list_work(among) if not request.may_be_feed]

    def list_session_posts(self, among: Iterable[OpenRequest] | None = None) -> list[OpenRequest]:
        """Return the part of `list_work` that may run the tools of MCP sessions."""
        return [request for request in self.list_work(among) if request.is_session_post]

    def count_mcp_listeners(self) -> int:
        """Return the number of open requests for which any wait would be in vain."""
        return sum(request.is_mcp_listener for request in self._open)

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run a request."""
        in_request.set(True)  # each request has a task of its own
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        request = OpenRequest(scope)
        self._open[request] = None
        try:
            await self._app(scope, request.observe_body(receive), request.observe_reply(send))
        finally:
            del self._open[request]


def ends_reply(message: Any) -> bool:
    """Return whether an ASGI message is the last part of a reply's body."""
    return message["type"] == "http.response.body" and not message.get("more_body")
