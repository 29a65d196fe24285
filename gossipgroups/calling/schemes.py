"""Shows a sealed server's application the scheme of its caller's URL, from which it builds redirects.

A group transport's caller asks for `http://group`, and a redirect to `https` would fail at an open member.
Any other caller asks for `https`, and a redirect to `http` would make it repeat its request in clear text.
So the scheme is `https` unless a transport says otherwise.
"""

from collections.abc import Container
from typing import Any

HTTP_HOST_HEADER = "gossipgroups-http-host"
"""Says that the caller's URL has no TLS. It repeats `Host`, so it is void if passed on to another host."""

_SCHEMES_WITH_TLS = {"http": "https", "websocket": "wss"}


def declare_scheme(request: Any, scheme: str) -> None:
    """Tell a sealed member the `scheme` of the URL for which a transport has made this httpx `request`."""
    if scheme in _SCHEMES_WITH_TLS.values():
        request.headers.pop(HTTP_HOST_HEADER, None)  # a gateway may have passed on its own caller's
    else:
        request.headers[HTTP_HOST_HEADER] = request.headers.get("host", "")


class CallersScheme:
    """ASGI middleware for a sealed server, whose connections look plain to uvicorn.

    `plain_clients` has the addresses of those that really are, because the node accepts `plain`.
    """

    def __init__(self, app: Any, plain_clients: Container[object]) -> None:
        self._app, self._plain_clients = app, plain_clients

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Correct the scheme, and run the application."""
        has_tls = scope["type"] in _SCHEMES_WITH_TLS and scope.get("client") not in self._plain_clients
        if has_tls and not _has_asked_for_http(dict(scope["headers"])):
            scope["scheme"] = _SCHEMES_WITH_TLS[scope["type"]]
        await self._app(scope, receive, send)


def _has_asked_for_http(headers: dict[bytes, bytes]) -> bool:
    declared = headers.get(HTTP_HOST_HEADER.encode("ascii"))
    return declared is not None and declared == headers.get(b"host")
