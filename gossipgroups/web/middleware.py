"""ASGI middleware: error containment and protection against DNS rebinding."""

from __future__ import annotations

from ipaddress import ip_address
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from gossipgroups.error_boundary import ErrorBoundary


class ContainErrors:
    """Logs an internal error at a decreasing rate and fails only the affected request."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._boundary = ErrorBoundary("the web application", "an HTTP request failed")

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        started = False

        async def track(message: Message) -> None:
            nonlocal started
            started = True
            await send(message)

        try:
            await self._app(scope, receive, track)
        except Exception as error:
            if scope["type"] != "http" or (started and _is_connection_failure(error)):
                raise
            self._boundary.report(error)
            if started:
                await send({"type": "http.response.body"})
            else:
                await PlainTextResponse("internal error: see the log\n", 500)(scope, receive, send)


def _is_connection_failure(error: Exception) -> bool:
    """Return whether the client disconnected or stopped reading, which the server handles."""
    _, others = ExceptionGroup("", [error]).split(OSError)
    return others is None


class LocalHostsOnly:
    """Rejects requests unless their `Host` is `localhost`, a loopback address or `name`.

    Starlette's `TrustedHostMiddleware` cannot match an address range, nor IPv6 addresses in older versions.
    """

    def __init__(self, app: ASGIApp, name: str) -> None:
        self._app = app
        self._names = {"localhost", name.lower()}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        is_local = self._is_local(Headers(scope=scope).get("host", ""))
        app = self._app if is_local else PlainTextResponse("Invalid host header", 400)
        await app(scope, receive, send)

    def _is_local(self, header: str) -> bool:
        try:
            host = urlsplit(f"//{header}").hostname or ""
            return host in self._names or ip_address(host).is_loopback
        except ValueError:
            return False
