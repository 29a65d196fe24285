"""ASGI middleware: error containment, and the limits on who may read the page and the metrics."""

from collections.abc import Callable
from ipaddress import ip_address
from urllib.parse import urlsplit

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from gossipgroups.process.error_boundary import ErrorBoundary

_PROXY_HEADERS = ("forwarded", "via", "x-forwarded-", "x-real-ip")
_NOT_LOCAL_HOST = (
    "Invalid host header: against DNS rebinding, it must be localhost, a loopback address or the name given "
    "to --http, also from a reverse proxy\n"
)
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


class _Guard:
    """Passes on the requests that it `admits`, and answers the others itself."""

    def __init__(self, app: ASGIApp, admits: Callable[[Scope], bool], status: int, reason: str) -> None:
        self._app, self._admits, self._status, self._reason = app, admits, status, reason

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        app = self._app if self._admits(scope) else PlainTextResponse(self._reason, self._status)
        await app(scope, receive, send)


def local_hosts_only(app: ASGIApp, name: str) -> ASGIApp:
    """Reject requests unless their `Host` is `localhost`, a loopback address or `name`.

    Starlette's `TrustedHostMiddleware` cannot match an address range, nor IPv6 addresses in older versions.
    """
    return _Guard(app, lambda scope: _has_local_host(scope, name), 400, _NOT_LOCAL_HOST)


def loopback_clients_only(app: ASGIApp, name: str) -> ASGIApp:
    """Reject requests unless a program on this machine has made them for itself.

    A reverse proxy connects from loopback too, and so does a browser that DNS rebinding has misled. Their
    headers give them away.
    """

    def admits(scope: Scope) -> bool:
        client = scope.get("client")
        is_on_loopback = client is not None and _is_loopback(client[0])
        return is_on_loopback and _has_local_host(scope, name) and not _is_forwarded(scope)

    return _Guard(app, admits, 403, _NOT_LOOPBACK)


def private_clients_only(app: ASGIApp) -> ASGIApp:
    """Reject the requests of a service's public clients."""
    return _Guard(app, lambda scope: not is_public_client(scope), 403, _NOT_PRIVATE)


def page_is_off(app: ASGIApp) -> ASGIApp:
    """Answer in place of a route that `make_app` serves only with `page=True`."""
    return _Guard(app, lambda _: False, 404, "not served: pass page=True to make_app\n")


def is_public_client(scope: Scope) -> bool:
    """Return whether a request has come through a proxy, or from the internet."""
    client = scope.get("client")
    is_from_internet = client is not None and _is_global(client[0])
    return is_from_internet or _is_forwarded(scope)


def _is_forwarded(scope: Scope) -> bool:
    return any(name.startswith(_PROXY_HEADERS) for name in Headers(scope=scope))


def _is_global(host: str) -> bool:
    try:
        return ip_address(host).is_global
    except ValueError:  # a name, such as that of Starlette's test client
        return False


def _has_local_host(scope: Scope, name: str) -> bool:
    try:
        host = urlsplit(f"//{Headers(scope=scope).get('host', '')}").hostname or ""
    except ValueError:
        return False
    return host in ("localhost", name.lower()) or _is_loopback(host)


def _is_loopback(host: str) -> bool:
    try:
        # A socket that accepts both IP versions reports IPv4 clients with this prefix.
        return ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False
