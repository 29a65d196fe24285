"""ASGI middleware that takes the place of uvicorn's `limit_concurrency`.

uvicorn also counts idle connections. Callers keep those open for a long time, so an idle server would refuse.
And uvicorn answers 503, which callers take for an outage, so that a full member would lose its keys.
"""

import logging
from typing import Any

import uvicorn

from gossipgroups.calling.server.uvicorn_internals import App

_REFUSAL = b"Too Many Requests"
_HEADERS = ((b"content-type", b"text/plain; charset=utf-8"), (b"content-length", b"%d" % len(_REFUSAL)))


class RequestLimit:
    """Answers 429 at the limit of open requests. As in uvicorn, WebSockets count, but are never refused."""

    def __init__(self, app: App, config: uvicorn.Config) -> None:
        self._app, self._config = app, config
        self._count = 0

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """Run or refuse a request."""
        limit = self._config.limit_concurrency
        if scope["type"] == "http" and limit is not None and self._count >= limit:
            # Operators may have alerts for uvicorn's message.
            logging.getLogger("uvicorn.error").warning("Exceeded concurrency limit.")
            await send({"type": "http.response.start", "status": 429, "headers": _HEADERS})
            await send({"type": "http.response.body", "body": _REFUSAL})
            return
        self._count += 1
        try:
            await self._app(scope, receive, send)
        finally:
            self._count -= 1
