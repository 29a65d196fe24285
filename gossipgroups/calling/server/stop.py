"""The time limits of a server's stop, and the wait for its open requests.

The stop has a short limit for its leave and for subscriptions, and a long one for work, as `open_requests`
defines them. `timeout_graceful_shutdown` sets both.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from math import ceil

import uvicorn

from gossipgroups.api.arguments import Name
from gossipgroups.calling.log import logger
from gossipgroups.calling.loops import current_time
from gossipgroups.calling.server.advertising import GRACE
from gossipgroups.calling.server.connections import (
    Stream,
    carries_events,
    finish_tls_closes,
    is_closing,
    is_websocket,
)
from gossipgroups.calling.server.event_streams import EventStreams
from gossipgroups.calling.server.open_requests import EVENT_STREAM_MARK, SUBSCRIPTION_MARK, OpenRequests
from gossipgroups.calling.server.uvicorn_internals import (
    close_after_request,
    connections_of,
    count_requests,
    has_lame_duck_period,
    listening_sockets,
    stop_listening,
)
from gossipgroups.errors import shortened

MIN_DRAIN = 2 * GRACE
"""Seconds. A shorter limit would close the port before callers have heard of the leave."""
DRAIN_CHECK_INTERVAL = 0.1
FLUSH_TIME = 0.5
"""Seconds in which a stream that was cut off may still send what it has buffered."""
DEFAULT_WORK_LIMIT = 600
"""Seconds. The SDKs of models wait this long for a reply. Without a limit, an endless one would prevent the
exit."""
MIN_STALL = 10
"""Seconds without progress after which a stream's client counts as lost. A short outage takes less."""

progress_logger = logging.getLogger("uvicorn.error")
"""uvicorn shows this logger's INFO by default, and reports its own steps of the stop there."""


def work_limit_of(config: uvicorn.Config) -> float:
    """Return the seconds that a stop allows for work."""
    configured = config.timeout_graceful_shutdown
    return DEFAULT_WORK_LIMIT if configured is None else configured


class Stop:
    """One stop of a server, whose limits count from now.

    `default_limit` is the short one's default. Both defaults include the `seconds_used` for sessions.
    """

    def __init__(
        self, server: uvicorn.Server, group: Name, default_limit: float, seconds_used: float
    ) -> None:
        self._server, self._group = server, group
        self._connections = connections_of(server)
        if (configured := server.config.timeout_graceful_shutdown) is None:
            self._short_limit = max(MIN_DRAIN, default_limit - seconds_used)
            self._work_limit = max(self._short_limit, DEFAULT_WORK_LIMIT - seconds_used)
        else:
            self._short_limit = self._work_limit = max(MIN_DRAIN, configured)
        self._began = self._limits_began = current_time()

    @property
    def may_wait(self) -> bool:
        """Whether neither the short limit nor a second Ctrl-C has come."""
        return self._is_within(self._short_limit)

    async def drain(self, requests: OpenRequests, may_postpone: Callable[[], bool]) -> None:
        """Wait for what uvicorn's shutdown would harm, because it closes the port and WebSockets at once.

        While `may_postpone`, the limits do not begin until the work that is open now has ended.
        """
        server = self._server
        may_close_early = not has_lame_duck_period(server)
        postponing = requests.list_finite_work()
        session_posts = None
        for tick in count(1):
            if may_postpone() and requests.list_finite_work(among=postponing):
                await server.on_tick(tick)  # it keeps the Date header and gunicorn's heartbeat current
                self._limits_began = current_time()
            # A session's tool may need answers from its client, so the port stays open for it. After the
            # short limit, new POSTs do not count, or a busy session would never let it close.
            session_posts = requests.list_session_posts(among=None if self.may_wait else session_posts)
            awaits_requests = self.may_wait and count_requests(server) > requests.count_mcp_listeners()
            awaits_tools = session_posts and self._is_within(self._work_limit)
            if not awaits_requests and not awaits_tools:
                return
            if may_close_early and not session_posts:
                self._refuse_new_requests()
                may_close_early = False
            await asyncio.sleep(DRAIN_CHECK_INTERVAL)

    @contextmanager
    def ending_connections(self, requests: OpenRequests, event_streams: EventStreams) -> Iterator[None]:
        """Cut off the subscriptions, and return a block for uvicorn's shutdown, which waits for the work."""
        streams = [Stream(connection) for connection in self._connections]
        clients = event_streams.cut_off(SUBSCRIPTION_MARK)
        subscriptions = [
            stream
            for stream in streams
            if is_websocket(stream.connection)
            or carries_events(stream.connection, SUBSCRIPTION_MARK, clients)
        ]
        remaining = self._limits_began + self._work_limit - current_time()
        if (work := requests.list_work()) and self._is_within(self._work_limit):
            progress_logger.info(
                "Finishing %d request(s), such as %s, for up to %d s.",
                len(work),
                shortened(str(work[0])),
                ceil(remaining),
            )
        finish_tls_closes(self._connections)  # before uvicorn closes them a second time
        tasks = [
            asyncio.create_task(self._keep_finishing_tls_closes()),
            asyncio.create_task(self._enforce_short_limit(subscriptions)),
            asyncio.create_task(self._abort_stalled(streams)),
            asyncio.create_task(self._enforce_work_limit(streams, requests, event_streams)),
        ]
        config = self._server.config
        configured = config.timeout_graceful_shutdown
        # uvicorn's limit must come after ours, because its cancellation lets an event stream end regularly.
        config.timeout_graceful_shutdown = max(1, ceil(remaining + DRAIN_CHECK_INTERVAL))
        try:
            yield
        finally:
            config.timeout_graceful_shutdown = configured
            for task in tasks:
                task.cancel()

    def _is_within(self, limit: float) -> bool:
        return not self._server.force_exit and current_time() < self._limits_began + limit

    async def _wait_out(self, limit: float) -> None:
        while self._is_within(limit):  # noqa: ASYNC110  # force_exit is a plain flag
            await asyncio.sleep(DRAIN_CHECK_INTERVAL)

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

    async def _enforce_short_limit(self, subscriptions: list[Stream]) -> None:
        # The drain ends with the last request's task, but a slow client may still be reading.
        await self._wait_out(self._short_limit)
        while True:
            await asyncio.sleep(FLUSH_TIME)
            self._abort_closing(subscriptions)

    async def _abort_stalled(self, streams: list[Stream]) -> None:
        """Give up on the event streams of frozen or lost clients, which would use up the limit for work.

        With HTTP/2, a subscription that has ended but is unread counts as a reply, and a client that has
        stopped reading a reply delays the exit until that limit.
        """
        patience = max(MIN_STALL, self._short_limit)
        while True:
            for stream in streams:
                is_open = stream.connection in self._connections
                has_events = is_open and carries_events(stream.connection, EVENT_STREAM_MARK, set())
                if has_events and stream.measure_stall(current_time()) >= patience:
                    stream.abort()
            await asyncio.sleep(FLUSH_TIME)

    async def _enforce_work_limit(
        self, streams: list[Stream], requests: OpenRequests, event_streams: EventStreams
    ) -> None:
        """Report what outlasts the limit, and cut off its event streams. uvicorn cancels the rest."""
        await self._wait_out(self._work_limit)
        if work := requests.list_work():
            self._warn_of_overrun(len(work), "open requests")
        clients = event_streams.cut_off(EVENT_STREAM_MARK)
        cut = [stream for stream in streams if carries_events(stream.connection, EVENT_STREAM_MARK, clients)]
        has_warned = False
        while True:
            # Judged before the pause, or a connection whose request has only just ended would be reported.
            # In a lame duck period, the server still listens, and idle connections are normal.
            is_serving = count_requests(self._server) or listening_sockets(self._server)
            await asyncio.sleep(FLUSH_TIME)
            if self._connections and not is_serving and not has_warned:
                self._warn_of_overrun(len(self._connections), "connections with unread data")
                has_warned = True
            self._abort_closing(cut)

    def _abort_closing(self, streams: list[Stream]) -> None:
        """A close waits until the buffer is empty, which never happens if the client is frozen or lost."""
        for stream in streams:
            # With HTTP/2, other requests may still use a connection that is not closing.
            if stream.connection in self._connections and is_closing(stream.connection):
                stream.abort()

    def _warn_of_overrun(self, number: int, kind: str) -> None:
        if self._server.force_exit:
            return
        logger.warning(
            "the server of group %(group_id)r still has %(count)d %(kind)s after %(seconds)g s: they are cut "
            "off; timeout_graceful_shutdown sets that limit",
            group_id=self._group,
            count=number,
            kind=kind,
            seconds=round(self._limits_began + self._work_limit - self._began, 3),
        )
