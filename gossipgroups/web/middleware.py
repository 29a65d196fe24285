"""ASGI middleware: error containment, and the limits on who may read the page and the metrics."""

from ipaddress import ip_address
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from gossipgroups.process.error_boundary import ErrorBoundary

_PROXY_HEADERS = ("forwarded", "via", "x-forwarded-", "x-real-ip")
_NOT_LOOPBACK = (
    "only served to clients on loopback: tunnel with 'ssh -L' or 'kubectl port-forward' and open localhost, "
    "or start the node with --public-page\n"
)
_NOT_PRIVATE = (
    "only served to direct clients with a private address: scrape each replica without a proxy, or pass "
    "public_metrics=True to make_app\n"
)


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
        self._name = name

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        is_local = _has_local_host(Headers(scope=scope), self._name)
        app = self._app if is_local else PlainTextResponse("Invalid host header", 400)
        await app(scope, receive, send)


class LoopbackClientsOnly:
    """Rejects requests unless a program on this machine has made them for itself.

    A reverse proxy connects from loopback too, and so does a browser that DNS rebinding has misled. Their
    headers give them away.
    """

    def __init__(self, app: ASGIApp, name: str) -> None:
        self._app = app
        self._name = name

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        headers, client = Headers(scope=scope), scope.get("client")
        is_on_loopback = client is not None and _is_loopback(client[0])
        if is_on_loopback and _has_local_host(headers, self._name) and not _is_forwarded(headers):
            await self._app(scope, receive, send)
        else:
            await PlainTextResponse(_NOT_LOOPBACK, 403)(scope, receive, send)


class PrivateClientsOnly:
    """Rejects the requests of a service's public clients."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if is_public_client(scope):
            await PlainTextResponse(_NOT_PRIVATE, 403)(scope, receive, send)
        else:
            await self._app(scope, receive, send)


class PageIsOff:
    """Answers in place of a route that `make_app` serves only with `page=True`."""

    def __init__(self, app: ASGIApp) -> None:
        pass

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        await PlainTextResponse("not served: pass page=True to make_app\n", 404)(scope, receive, send)


def is_public_client(scope: Scope) -> bool:
    """Return whether a request has come through a proxy, or from the internet."""
    client = scope.get("client")
    is_from_internet = client is not None and _is_global(client[0])
    return is_from_internet or _is_forwarded(Headers(scope=scope))


def _is_forwarded(headers: Headers) -> bool:
    return any(name.startswith(_PROXY_HEADERS) for name in headers)


def _is_global(host: str) -> bool:
    try:
        return ip_address(host).is_global
    except ValueError:  # a name, such as that of Starlette's test client
        return False


def _has_local_host(headers: Headers, name: str) -> bool:
    try:
        host = urlsplit(f"//{headers.get('host', '')}").hostname or ""
    except ValueError:
        return False
    return host in ("localhost", name.lower()) or _is_loopback(host)


def _is_loopback(host: str) -> bool:
    try:
        # A socket that accepts both IP versions reports IPv4 clients with this prefix.
        return ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False
