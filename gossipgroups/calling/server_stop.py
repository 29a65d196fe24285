"""The time limit of a server's stop, and the wait for its open requests."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from math import ceil
from typing import Any

import uvicorn

from gossipgroups.api.arguments import Name
from gossipgroups.calling.advertising import GRACE
from gossipgroups.calling.log import logger
from gossipgroups.calling.loops import current_time
from gossipgroups.calling.open_requests import OpenRequests
from gossipgroups.calling.server_connections import (
    Stream,
    carries_events,
    finish_tls_closes,
    is_closing,
    is_websocket,
)
from gossipgroups.calling.sessions import SessionPosts
from gossipgroups.calling.uvicorn_internals import (
    close_after_request,
    connections_of,
    count_requests,
    has_lame_duck_period,
    listening_sockets,
    stop_listening,
)

MIN_DRAIN = 2 * GRACE
"""Seconds. A shorter limit would close the port before callers have heard of the leave."""
DRAIN_CHECK_INTERVAL = 0.1
FLUSH_TIME = 0.5
"""Seconds in which a stream that was cut off may still send what it has buffered."""
_UNLIMITED_EFFECT = "server-sent events and WebSockets are cut off, and any others delay the exit"


class Stop:
    """One stop of a server. Its leave and its open requests share a limit, which counts from now."""

    def __init__(self, server: uvicorn.Server, group: Name, default_limit: float) -> None:
        self._server, self._group = server, group
        self._connections = connections_of(server)
        configured = server.config.timeout_graceful_shutdown
        self._limit = max(MIN_DRAIN, default_limit if configured is None else configured)
        self._began = current_time()
        self._deadline = self._began + self._limit

    @property
    def may_wait(self) -> bool:
        """Whether neither the limit nor a second Ctrl-C has come."""
        return not self._server.force_exit and current_time() < self._deadline

    async def drain(
        self, requests: OpenRequests, session_posts: SessionPosts, may_postpone: Callable[[], bool]
    ) -> None:
        """Wait for the open requests, because uvicorn's shutdown closes WebSockets at once.

        While `may_postpone`, the limit does not begin until the work that is open now has ended.
        """

        def count_awaited() -> int:
            return count_requests(server) - requests.count_mcp_listeners()

        server = self._server
        may_close_early = not has_lame_duck_period(server)
        work = requests.list_work()
        for tick in count(1):
            if may_postpone() and requests.list_work(among=work):
                await server.on_tick(tick)  # it keeps the Date header and gunicorn's heartbeat current
                self._deadline = current_time() + self._limit
            if not count_awaited() or not self.may_wait:
                break
            if may_close_early and not session_posts.count:
                self._refuse_new_requests()
                may_close_early = False
            await asyncio.sleep(DRAIN_CHECK_INTERVAL)
        if remaining := count_awaited():
            self._warn_of_overrun(remaining, "open requests")
        if server.config.timeout_graceful_shutdown is not None:  # or uvicorn would wait as long again
            server.config.timeout_graceful_shutdown = max(1, ceil(self._deadline - current_time()))

    @contextmanager
    def ending_connections(self, event_clients: set[Any]) -> Iterator[None]:
        """Return a block for uvicorn's shutdown, which ends the connections that would delay it."""
        streams = [
            Stream(connection)
            for connection in self._connections
            if is_websocket(connection) or carries_events(connection, event_clients)
        ]
        finish_tls_closes(self._connections)  # before uvicorn closes them a second time
        finishing = asyncio.create_task(self._keep_finishing_tls_closes())
        enforcing = asyncio.create_task(self._enforce_limit(streams))
        try:
            yield
        finally:
            finishing.cancel()
            enforcing.cancel()

    def _refuse_new_requests(self) -> None:
        """Clients outside the group would otherwise prolong the stop, and be cut off at its limit."""
        stop_listening(self._server)
        for connection in list(self._connections):
            # `Stream` explains the harm of a second close.
            if not is_websocket(connection) and not is_closing(connection):
                close_after_request(connection)

    async def _keep_finishing_tls_closes(self) -> None:
        """Catch the connections that close, or empty their buffers, during uvicorn's shutdown."""
        while True:
            finish_tls_closes(self._connections)
            await asyncio.sleep(DRAIN_CHECK_INTERVAL)

    async def _enforce_limit(self, streams: list[Stream]) -> None:
        """Report the connections that outlast the limit, and abort those of `streams`.

        A close waits until the buffer is empty, which never happens if the client is frozen or lost.
        """
        # The drain ends with the last request's task, but a slow client may still be reading.
        while self.may_wait:  # noqa: ASYNC110  # force_exit is a plain flag
            await asyncio.sleep(DRAIN_CHECK_INTERVAL)
        has_warned = False
        while True:
            # Judged before the pause, or a connection whose request has only just ended would be reported.
            # In a lame duck period, the server still listens, and idle connections are normal.
            is_serving = count_requests(self._server) or listening_sockets(self._server)
            await asyncio.sleep(FLUSH_TIME)
            if self._connections and not is_serving and not has_warned:
                self._warn_of_overrun(len(self._connections), "connections with unread data")
                has_warned = True
            for stream in streams:
                # With HTTP/2, other requests may still use a connection that is not closing.
                if stream.connection in self._connections and is_closing(stream.connection):
                    stream.abort()

    def _warn_of_overrun(self, number: int, kind: str) -> None:
        if self._server.force_exit:
            return
        is_unlimited = self._server.config.timeout_graceful_shutdown is None
        logger.warning(
            "the server of group %(group_id)r still has %(count)d %(kind)s after %(seconds)g s: "
            "%(effect)s; timeout_graceful_shutdown sets the limit for all of them",
            group_id=self._group,
            count=number,
            kind=kind,
            seconds=round(self._deadline - self._began, 3),
            effect=_UNLIMITED_EFFECT if is_unlimited else "they are cut off",
        )
