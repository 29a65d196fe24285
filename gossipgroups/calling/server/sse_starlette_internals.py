"""Keeps the stop of a plain uvicorn server from ending a `Server`'s event streams.

sse-starlette ends every stream of the process, as if it were complete, when the uvicorn server that handles
SIGTERM stops. No option exempts one server, so this module wraps the private method in which a stream waits
for that stop. The wrapper changes nothing outside the requests of a `Server`.
"""

import asyncio
import signal
import sys
from contextvars import ContextVar
from functools import cache
from inspect import iscoroutinefunction
from typing import Any

from gossipgroups.calling.log import logger

MODULE = "sse_starlette.sse"
WAIT_METHOD = "_listen_for_exit_signal"
"""A static method of `EventSourceResponse` in sse-starlette 3.1 to 5.0."""

_current_guard: ContextVar[StreamGuard | None] = ContextVar("gossipgroups.stream_guard", default=None)


class StreamGuard:
    """Protects the streams of one run of a server. Create it before that server takes over the signals.

    A program can still end the streams on purpose, by setting `AppStatus.should_exit` itself.
    """

    def __init__(self, server: object) -> None:
        self._server = server
        self._plain_servers: list[Any] = []
        """Each is kept, because a server may have exited before sse-starlette notices its stop."""
        status = getattr(sys.modules.get(MODULE), "AppStatus", None)
        self._follows_a_stop = getattr(status, "should_exit", False)  # nothing ever clears that flag
        self._has_warned = False
        self.refresh()

    def cover_request(self) -> None:
        """Protect the streams of the calling task."""
        _current_guard.set(self)

    def refresh(self) -> None:
        """Notice a plain server that has started, and an import of sse-starlette."""
        owner = getattr(signal.getsignal(signal.SIGTERM), "__self__", None)
        if hasattr(owner, "should_exit") and owner is not self._server and owner not in self._plain_servers:
            self._plain_servers.append(owner)
        response_class = getattr(sys.modules.get(MODULE), "EventSourceResponse", None)
        is_protected = response_class is None or _wrap_wait(response_class)
        if self._plain_servers and not is_protected and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "cannot keep the stop of a plain uvicorn server from ending event streams without an error, "
                "because this sse-starlette has unknown internals; upgrade gossipgroups and sse-starlette, "
                "or run that server in another process"
            )

    def has_plain_server_stopped(self) -> bool:
        """Return whether a plain server's stop explains why sse-starlette wants to end a stream."""
        self.refresh()
        return self._follows_a_stop or any(server.should_exit for server in self._plain_servers)


@cache
def _wrap_wait(response_class: type) -> bool:
    """Install the wrapper, once. Return whether that was possible."""
    method = vars(response_class).get(WAIT_METHOD)
    if not isinstance(method, staticmethod) or not iscoroutinefunction(method.__func__):
        return False

    async def wait_for_own_exit(*arguments: Any, **options: Any) -> None:
        await method(*arguments, **options)
        guard = _current_guard.get()
        if guard is not None and guard.has_plain_server_stopped():
            await asyncio.Event().wait()  # until the stream's end cancels this

    setattr(response_class, WAIT_METHOD, staticmethod(wait_for_own_exit))
    return True
