"""A uvicorn server that is a member for as long as it accepts requests."""

import asyncio
import signal
import socket
import ssl
from collections.abc import AsyncIterator, Callable, Collection, Generator
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from itertools import count
from math import inf
from types import FrameType
from typing import Any, Literal, Self

from gossipgroups.extras import requiring_extra

with requiring_extra("Server", "calling"):
    import uvicorn

from gossipgroups.api.arguments import Name
from gossipgroups.api.asyncio_tasks import Shield
from gossipgroups.api.base import latest_handle_of
from gossipgroups.api.blocking import BlockingCoordinator, Request
from gossipgroups.api.termination import current_stopper
from gossipgroups.calling.arguments import check_coordinator
from gossipgroups.calling.log import logger
from gossipgroups.calling.loops import current_time, shielded, wait_until_done
from gossipgroups.calling.schemes import CallersScheme
from gossipgroups.calling.server.address import select_listeners
from gossipgroups.calling.server.advertising import default_drain_limit
from gossipgroups.calling.server.conversations import Conversations, ConversationWait, IsDone, SessionDeadline
from gossipgroups.calling.server.event_streams import EventStreams
from gossipgroups.calling.server.lifespan import serving
from gossipgroups.calling.server.member import ServerMember
from gossipgroups.calling.server.open_requests import OpenRequests
from gossipgroups.calling.server.readiness import Readiness
from gossipgroups.calling.server.request_limit import RequestLimit
from gossipgroups.calling.server.sealed_connection import SealedConnection, SealedPort
from gossipgroups.calling.server.signals import listening
from gossipgroups.calling.server.sse_starlette_internals import StreamGuard
from gossipgroups.calling.server.stop import DRAIN_CHECK_INTERVAL, Stop, progress_logger, work_limit_of
from gossipgroups.calling.server.tls import Encryption, encryption_of
from gossipgroups.calling.server.uvicorn_internals import (
    App,
    add_middleware,
    alpn_protocols_of,
    check_attributes,
    check_hooks,
    hide_concurrency_limit,
    ignore_handshakes,
    listening_sockets,
    replace_lifespan,
    stop_listening,
    wrap_protocols,
)
from gossipgroups.calling.tls.keychain import Keychain, is_simulated
from gossipgroups.errors import GossipError, InvalidValue, shortened
from gossipgroups.process.futures import Future
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.settings.parsing import parse_timeout

MIN_KEEP_ALIVE = 75
"""Seconds. Clients must close an idle connection first, or a request could meet the server's close."""
REVOCATION_CHECK_TICKS = 5
"""uvicorn has ten ticks a second."""


class Server(uvicorn.Server):
    """A `uvicorn.Server` that is a member of a group for as long as it accepts requests.

    It joins once its port is open, and leaves before the port closes. It warns if members cannot reach the
    address on which it listens. If the coordinator starts in the background, with `on_ready`, the server
    accepts requests at once, and joins when a seed answers. If the coordinator is restarted, the server joins
    again. The guide is docs/calling.md#the-server.

    The server is *sealed*: it accepts only callers that hold the cluster's key, over mutual TLS 1.3. The
    application sees the scheme of the caller's URL: `http` for `http://group` through a transport, and
    otherwise `https`. `admit_anyone` opens the port. In a cluster that is enabling encryption, callers change
    to TLS once the key is in use, and plain connections end two seconds after the removal of `plain`.

    SIGTERM and Ctrl-C stop all `Server`s of a process, and `server.should_exit = True` stops one. The server
    then gives its MCP sessions `Config.drain_timeout` to end, leaves the group, finishes its replies, and
    cuts off subscriptions. The steps and their limits are in docs/calling.md#the-stop. If this process calls
    for jobs in the group, the member only withdraws its port at first, and leaves at the end.

    Callers count a stream that they cancel before its first data against the member. If an event stream can
    be silent for long, begin it with a comment line.

    Args:
        config: uvicorn's settings. Because callers keep idle connections open, the server raises
            `timeout_keep_alive` to 75 s, and `limit_concurrency` counts only open requests and WebSockets.
            Further requests get the status 429.
        coordinator: A coordinator from `get_coordinator`.
        group: The group to join, which is created if necessary.
        member_id: The id of a hosted member, by default the coordinator's own.
        **capabilities: What the member publishes. The server adds the `"port"` on which it listens, unless
            you pass another, as a container with a mapped port needs. `None` and 0 are the same as no
            `port`. If you pass on an earlier server's `capabilities`, remove their `"port"`. The server warns
            if it publishes a port that you have passed, but listens on a random one. A sealed server
            publishes its port as `"gossipgroups.port"` instead.

    Raises:
        InvalidValue: An argument is invalid, or uvicorn lacks one of the undocumented parts that this class
            extends. `serve` may raise that too, before it listens. uvicorn 0.34 and 1.0 are tested.
            `serve` also raises it if the coordinator has a key, and `config` has a certificate, which would
            replace the check of that key. Call `admit_anyone`, or set `ssl_cert_reqs=ssl.CERT_REQUIRED`.

    Example:
        import asyncio

        import uvicorn
        from fastapi import FastAPI

        from gossipgroups import get_coordinator
        from gossipgroups.calling import Server


        async def main():
            config = uvicorn.Config(FastAPI(), host="0.0.0.0", port=0, log_level="warning")
            async with get_coordinator("gossip:///server-example") as coordinator:
                server = Server(config, coordinator, "agents", skill="review")
                # This ends the example. A real server runs until SIGTERM or Ctrl-C.
                asyncio.get_running_loop().call_later(1, setattr, server, "should_exit", True)
                await server.serve()


        asyncio.run(main())
    """

    def __init__(
        self,
        config: uvicorn.Config,
        coordinator: BlockingCoordinator,
        group: Name,
        member_id: Name | None = None,
        **capabilities: Any,
    ) -> None:
        check_coordinator(coordinator)
        if not hasattr(config, "timeout_keep_alive"):
            raise InvalidValue(
                f"cannot create a Server from {shortened(config)}; pass uvicorn.Config(app, host='0.0.0.0')"
            )
        check_hooks()
        self.capabilities = capabilities
        """The capabilities to publish. Change some with `update`, or replace all but the port with the
        coordinator's `update_capabilities`."""
        self._server_member = ServerMember(coordinator, group, member_id, lambda: self.capabilities)
        config.timeout_keep_alive = max(config.timeout_keep_alive, MIN_KEEP_ALIVE)
        super().__init__(config)
        self._coordinator, self._group = coordinator, group
        self._is_application_done: IsDone | None = None
        self._conversation_timeout: float | None = None
        self._finishing_deadline = -inf
        """Until when the requests that outlast the conversations may postpone the stop."""
        self._join_error: Exception | None = None
        self._current_stop: Stop | None = None
        self._was_signalled = self._has_stop_begun = False
        self._membership: asyncio.Task[None] | None = None
        self._refusing: NodeHandle | None = None
        """The run that takes no new work because a signal has stopped this server."""
        self._readiness = Readiness(
            coordinator, group, lambda: self.should_exit or self._has_stop_begun, self._list_work
        )
        self._host_state: dict[str, Any] | None = None
        """The state of the lifespan that runs this server, if one does."""
        self._stream_guard = StreamGuard(self)
        self._admits_anyone = False
        self._follows_encryption = False
        """Whether the port is open only until the node requires a key."""
        self._sealed_port: SealedPort | None = None

    def admit_anyone(self) -> None:
        """Serve every client, such as a load balancer, a probe or `curl`.

        Unless `config` has a certificate, the calls of members are then not encrypted either. The application
        must authenticate its clients, or the port must be on a trusted network. The member publishes
        `"gossipgroups.open": True`. Raises `InvalidValue` if the server is already running.
        """
        if self._sealed_port is not None or self._server_member.has_joined:
            raise InvalidValue(
                f"cannot open the port of the running server of group {self._group!r}; "
                "call admit_anyone() before serve() or in_lifespan()"
            )
        self._admits_anyone = self._server_member.is_open_on_purpose = True
        self._server_member.set_sealed(False)

    def update(self, **capabilities: Any) -> Request[None]:
        """Change the given `capabilities`, such as `load`, and keep the others. Any thread may call this.

        Awaiting the result is optional, and waits for convergence. While the server is not a member, the
        values are only stored. Raises `InvalidValue` or `LimitExceeded`, and then changes nothing.
        """
        return self._server_member.update(capabilities)

    def finish_conversations(self, is_done: IsDone | None = None, *, timeout: float | str) -> None:
        """Make each later stop wait for the open conversations, before the server leaves.

        Without this call, the leave waits only for MCP sessions, which get `Config.drain_timeout`. The guide
        is docs/calling.md#conversations. A stop begins with these steps:

        1. The server stays a member, and publishes the capability `"gossipgroups.draining": True`. Callers
           then send it only the requests that name it, or belong to its MCP sessions. `update` keeps working.
        2. It waits until that change has converged, and one second more. A request that is open at that
           moment may start a conversation, so the server also waits until each such request has ended.
        3. It waits until it has no open MCP session, and `is_done()` returns true.
        4. It leaves. Requests that began during the wait then have the rest of `timeout` to end, before the
           time limit of the usual stop begins.

        The server does not wait if it has not joined, and stops waiting if its coordinator stops. It does not
        refuse new conversations itself, so clients that connect directly to its port can still start them.

        Args:
            is_done: A function that returns whether the application has no open conversation. It runs in the
                server's event loop, four times a second, so it must not block. If it returns an awaitable,
                the server awaits that, and cancels it at the timeout. If it raises, the server logs the first
                exception, and keeps calling it.
            timeout: Seconds from the signal, or text such as `"5m"`. After that time, the server leaves
                anyway, with a warning that says what was still open.

        Raises:
            InvalidValue: An argument is invalid.
            LimitExceeded: The capabilities leave no room for the port and for the 23 bytes of step 1. From
                now on, `update` keeps that room too.

        Open requests:
            A request ends when its handler returns, which includes any background task. So the server waits
            for the streams of MCP's `tools/call` and A2A's `SendStreamingMessage`. It does not wait for
            subscriptions, which docs/calling.md#the-stop lists, nor for a reply that may be a feed. That is a
            GET's streamed reply without `Content-Length`, `Content-Encoding` or `Content-Disposition`. Both
            get only the usual stop.

            Any other endless reply, such as GraphQL over SSE, or an endless background task holds the stop
            until the timeout. End it when `server.should_exit` is true, because `shutdown` runs only after
            this wait.

        Open sessions:
            An MCP session is open from the reply that issues its `Mcp-Session-Id` until a DELETE, a reply
            with the status 404, or 30 minutes without an open request. So the session of a client that has
            crashed, or that stays connected, can delay the stop until the timeout.
        """
        if is_done is not None and not callable(is_done):
            raise InvalidValue(
                f"'is_done' must be a function, such as lambda: not conversations, got {shortened(is_done)}"
            )
        seconds = parse_timeout(timeout, "'timeout'")
        self._server_member.keep_room_for_drain()
        self._is_application_done, self._conversation_timeout = is_done, seconds

    async def serve(self, sockets: list[socket.socket] | None = None) -> None:
        """Serve until the stop has ended. As in uvicorn, `sockets` replace the host and port of the settings.

        After a signal that the program does not handle itself, this returns when the process's jobs have
        ended too; see docs/process.md#signals.

        If another running process holds the member's id, the server shuts down, and this raises
        `MemberAlreadyJoined`. Likewise, it raises `CoordinatorClosed` if the coordinator has crashed, and is
        not restarted within `Config.drain_timeout`.
        """
        given_config = self.config
        self._join_error = self._current_stop = None  # they may be left from an earlier call
        self._finishing_deadline = -inf
        self._was_signalled = False
        self._stream_guard = StreamGuard(self)
        stopper, has_finished = current_stopper(), Future[None]()

        def finish() -> Future[None]:
            self.should_exit = self._was_signalled = True
            return has_finished

        stopper.servers[self] = finish
        try:
            await super().serve(sockets)
            has_finished.set_result(None)
            if self._was_signalled and stopper.stop is not None:
                await wait_until_done(stopper.stop.jobs_ended)  # the program may now close what they use
        finally:
            stopper.servers.pop(self, None)
            has_finished.set_result(None)
            self.config, self._sealed_port = given_config, None
            # uvicorn skips its shutdown if it is cancelled.
            self._end_readiness()
            stop_listening(self)
            if self._host_state is None:
                await self._leave()
        if self._join_error is not None:
            raise self._join_error

    @asynccontextmanager
    async def in_lifespan(self, state: dict[str, Any] | None = None) -> AsyncIterator[Self]:
        """Serve during a block in the application's own lifespan, and yield this server.

        The worker then has two servers: this one, and the *outer server*, which uvicorn's command or gunicorn
        has started. The recipe is in docs/servers.md#workers-that-other-members-call.

        - **Entering the block** waits for the join. It raises the errors of `serve`, so that the worker fails
          to start. If the coordinator has `on_ready`, the entry does not wait for a seed to answer.
        - **On SIGTERM or Ctrl-C,** this server stops first, and then passes the signal to the outer server.
          Until then, the outer server keeps serving its own port.
        - **If this server ends for another reason,** for example because a join in the background is refused,
          it logs any error, and sends SIGTERM to the worker. Leaving the block then raises that error. No
          signal is sent if the block runs outside the main thread, or if the process has no handler for
          SIGTERM. The log then says that the worker gets no more calls.
        - **Leaving the block** stops this server, if it is still running. After a signal, it then cancels the
          coordinator's `on_ready`, so that those jobs end before the lifespan closes what they use.

        Args:
            state: The dict that your lifespan yields, because this server does not run the lifespan again.
                Each request gets a copy of it, without the state of any other lifespan, such as a FastAPI
                router's.
        """

        def is_ready() -> bool:
            phase = self._coordinator.phase
            is_waiting = phase == "starting" or (phase != "running" and bool(self._coordinator._recovery))
            return self._server_member.has_joined or (self.started and is_waiting)

        if state is not None and not isinstance(state, dict):
            raise InvalidValue(f"'state' must be the dict that the lifespan yields, got {shortened(state)}")
        self._host_state = {} if state is None else state
        try:
            async with serving(self, self._group, is_ready, lambda: self._was_signalled):
                yield self
        finally:
            self._host_state = None
            self._end_readiness()
            with Shield() as shield:
                if self._was_signalled:
                    await self._coordinator._end_on_ready(shield)
                await shield.wait(self._leave)

    @contextmanager
    def capture_signals(self) -> Generator[None]:
        """Call `handle_exit` for SIGTERM and Ctrl-C during the block.

        :meta private:
        """
        # Ctrl-C is passed on first. After SIGTERM, a plain uvicorn server would take it for a forced exit.
        with listening(signal.SIGTERM, self.handle_exit), listening(signal.SIGINT, self.handle_exit):
            yield

    def handle_exit(self, sig: int, frame: FrameType | None) -> None:
        """Begin the stop. A second Ctrl-C skips the wait for open requests.

        :meta private:
        """
        # This does not call uvicorn's method, which sse-starlette patches to end every event stream.
        if self.should_exit and sig == signal.SIGINT:
            self.force_exit = True
        self.should_exit = self._was_signalled = True

    async def startup(self, sockets: list[socket.socket] | None = None) -> None:
        """Start the application, and listen.

        :meta private:
        """
        check_attributes(self)
        protocols = alpn_protocols_of(self)
        add_middleware(self, self._wrap_app)
        self._seal(protocols)
        if self._host_state is not None:
            replace_lifespan(self, self._host_state)
        await super().startup(sockets)

    async def main_loop(self) -> None:
        """Be a member while uvicorn's port is open, and then leave. The lifespan ends too late for that.

        :meta private:
        """
        leaving = membership = self._membership = asyncio.create_task(self._stay_advertised())
        try:
            await self._serve_until_stop()
            if self._conversation_timeout is not None:
                await self._drain_conversations(membership, self._conversation_timeout)
            elif self._conversation_tracker.has_issued_session:  # if none is open, one may be on its way
                await self._drain_sessions(membership)
            if self._server_member.runs_jobs:  # the open requests may need them
                leaving = asyncio.create_task(self._server_member.withdraw())
            else:
                membership.cancel()  # it leaves, and waits until callers know that
            stop = self._begin_stop()
            while not leaving.done() and stop.may_wait:
                await asyncio.wait([leaving], timeout=DRAIN_CHECK_INTERVAL)
        finally:
            leaving.cancel()
            with shielded():
                await asyncio.wait([leaving])

    async def on_tick(self, counter: int) -> bool:
        """Do the periodic work, and return whether the stop begins.

        :meta private:
        """
        self._stream_guard.refresh()
        if self._follows_encryption and (handle := latest_handle_of(self._coordinator)).keys.ring is not None:
            try:
                self._follow_encryption(encryption_of(handle))
            except GossipError as error:  # `serve` raises it after uvicorn's shutdown
                self._join_error, self.should_exit = error, True
        if self._sealed_port is not None and counter % REVOCATION_CHECK_TICKS == 0:
            self._sealed_port.end_revoked()
        return await super().on_tick(counter)

    async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
        """Let the open requests finish, and shut down. The server calls this after its leave.

        A subclass may extend it, to release its long polls first. `sockets` are those of `serve`.
        """
        stop = self._begin_stop()
        if self.config.ssl is not None:
            ignore_handshakes(self)
        await stop.drain(self._open_requests, self._may_finish_requests)
        with stop.ending_connections(self._open_requests, self._event_streams):
            await super().shutdown(sockets)
        self._end_readiness()  # a program may call the steps of `serve` itself

    def _seal(self, protocols: list[str]) -> None:
        own_tls = self.config.ssl
        checks_clients_itself = own_tls is not None and own_tls.verify_mode == ssl.CERT_REQUIRED
        self._server_member.is_open_on_purpose = self._admits_anyone or checks_clients_itself
        if self._server_member.is_open_on_purpose:
            self._follows_encryption = False
            self._server_member.set_sealed(False)
            return
        get_handle = partial(latest_handle_of, self._coordinator)
        self._follow_encryption(encryption_of(get_handle()))
        if own_tls is None and not is_simulated():
            context = Keychain(get_handle).create_server_context(protocols)
            port = SealedPort(context, self._group, get_handle, admits_plain=self._follows_encryption)
            self._sealed_port = port
            wrap_protocols(self, partial(SealedConnection, port))
            add_middleware(self, lambda app: CallersScheme(app, port.plain_clients))

    def _follow_encryption(self, encryption: Encryption) -> None:
        """Take the step that the node has taken. Once the key is required, the port never opens again."""
        if self.config.ssl is not None and encryption is not Encryption.ABSENT:
            raise InvalidValue(
                f"cannot serve group {self._group!r} with the certificate in uvicorn.Config, because clients "
                "without the cluster's key would get in; remove the certificate to use the cluster's own "
                "TLS, require client certificates with ssl_cert_reqs, or call server.admit_anyone(). "
                "With a certificate, callers need https URLs, or they send their requests in clear text"
            )
        self._follows_encryption = encryption is not Encryption.REQUIRED
        self._server_member.set_sealed(encryption >= Encryption.IN_USE)

    def _list_work(self) -> Collection[object]:
        return self._open_requests.list_work()

    def _wrap_app(self, app: App) -> App:
        if self.config.limit_concurrency is not None:
            app = RequestLimit(app, self.config)
            hide_concurrency_limit(self)
        self._open_requests = OpenRequests(app)
        self._event_streams = EventStreams(self._open_requests, self._stream_guard)
        self._conversation_tracker = Conversations(self._event_streams)
        return self._conversation_tracker

    async def _serve_until_stop(self) -> None:
        self._has_stop_begun = False
        self._readiness.begin()  # only now, because the startup may start the coordinator
        try:
            await super().main_loop()
        finally:
            self._has_stop_begun = True  # a cancellation and `limit_max_requests` do not set `should_exit`
        if self._was_signalled:
            self._refusing = latest_handle_of(self._coordinator)
            self._refusing.refuse_work(self)

    async def _leave(self) -> None:
        """End a membership that was kept for the group's jobs, and leave the rest to the program."""
        if (membership := self._membership) is not None and membership.cancel():
            with shielded():
                await asyncio.wait([membership])
        if self._refusing is not None:
            self._refusing.accept_work(self)
        self._membership = self._refusing = None

    def _end_readiness(self) -> None:
        if self._host_state is None:  # otherwise the worker stops next, with its own port still open
            self._readiness.end(was_signalled=self._was_signalled)

    async def _stay_advertised(self) -> None:
        try:
            listeners = select_listeners(listening_sockets(self), self._group)
            await self._server_member.stay_joined(
                listeners, has_random_port=self.config.port == 0, on_restart=self._readiness.begin
            )
        except Exception as error:  # `serve` raises it after uvicorn's shutdown
            self._join_error, self.should_exit = error, True

    async def _drain_sessions(self, membership: asyncio.Task[None]) -> None:
        """Do what a stop does without `finish_conversations`."""
        began, tracker = current_time(), self._conversation_tracker
        limit = latest_handle_of(self._coordinator).settings.config.drain_timeout
        progress_logger.info("Finishing MCP sessions. (CTRL+C to force quit)")
        wait = ConversationWait(tracker, self._open_requests, None, self._group)
        deadline = SessionDeadline(self._open_requests, limit, work_limit_of(self.config))
        if await self._stay_draining(membership, wait, deadline.has_passed) == "late":
            tracker.warn_of_sessions(self._group, current_time() - began)
        # A session's event stream has had its time, and two full waits would use up the usual grace period.
        self._begin_stop(seconds_used=current_time() - began)

    async def _drain_conversations(self, membership: asyncio.Task[None], limit: float) -> None:
        """Do what `finish_conversations` has asked for."""
        progress_logger.info("Finishing conversations for up to %g s. (CTRL+C to force quit)", limit)
        wait = ConversationWait(
            self._conversation_tracker, self._open_requests, self._is_application_done, self._group
        )
        deadline = current_time() + limit
        outcome = await self._stay_draining(membership, wait, lambda: current_time() >= deadline)
        if outcome == "finished":
            self._finishing_deadline = deadline
        elif outcome == "late":
            wait.warn_of_limit(limit)

    async def _stay_draining(
        self, membership: asyncio.Task[None], wait: ConversationWait, is_late: Callable[[], bool]
    ) -> Literal["finished", "late", "skipped"]:
        """Stay a member that begins no conversation, until the open ones end or the stop cannot wait."""

        async def wait_for_end() -> None:
            try:
                await self._server_member.announce_drain()
            except GossipError as error:  # as after the program has changed `capabilities` without `update`
                logger.error(
                    "the server of group %(group_id)r cannot announce its stop: %(error)s; it waits for its "
                    "conversations, but callers keep beginning new ones",
                    group_id=self._group,
                    error=error,
                )
            await wait.run()

        self.should_exit = True  # or each tick would report `limit_max_requests` again
        waiting, ticks = asyncio.create_task(wait_for_end()), count(1)
        try:
            while not waiting.done():
                may_be_called = self._coordinator.phase == "running" and not membership.done()
                if self.force_exit or not may_be_called:
                    return "skipped"
                if is_late():
                    return "late"
                await self.on_tick(next(ticks))  # it keeps the Date header and gunicorn's heartbeat current
                await asyncio.wait([waiting], timeout=DRAIN_CHECK_INTERVAL)
            waiting.result()
            return "finished"
        finally:
            waiting.cancel()

    def _may_finish_requests(self) -> bool:
        return current_time() < self._finishing_deadline and self._coordinator.phase == "running"

    def _begin_stop(self, seconds_used: float = 0) -> Stop:
        """Return the stop, whose limits count from the first call."""
        if self._current_stop is None:
            default_limit = default_drain_limit(self._coordinator)
            self._current_stop = Stop(self, self._group, default_limit, seconds_used)
        return self._current_stop
