"""Transports that send the requests of an httpx or httpx2 client to the members of a group."""

import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from threading import RLock
from typing import TYPE_CHECKING, Any, NoReturn, Self

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import CoordinatorBase
from gossipgroups.calling.arguments import check_function, check_host, check_where
from gossipgroups.calling.caller.bodies import AsyncBody, SyncBody, block_unless_lost, unless_lost
from gossipgroups.calling.caller.destination import Route
from gossipgroups.calling.caller.exchange import Exchange
from gossipgroups.calling.caller.httpx_internals import protocols_of
from gossipgroups.calling.caller.lag import lag_of_running_loop, probe_gil
from gossipgroups.calling.caller.pools import Pools, check_installed, package_of
from gossipgroups.calling.caller.router import Router
from gossipgroups.calling.caller.sealed_attempt import UNPROVED
from gossipgroups.calling.loops import wait_until_done
from gossipgroups.calling.rules.choice import Where
from gossipgroups.errors import CoordinatorClosed, InvalidValue, shortened
from gossipgroups.ownership import OwnedKey
from gossipgroups.process.futures import Future
from gossipgroups.protocol.ids import Address

if TYPE_CHECKING:
    # Type checkers accept a subclass of `Any` as a transport of either package.
    class _AnyTransport(Any): ...  # type: ignore[misc]

else:
    _AnyTransport = object


class _Transport(_AnyTransport):
    """The arguments and the connection pools of either transport."""

    _pool_class: str
    _send_method: str
    _ends_calls_together = False

    def __init__(
        self,
        coordinator: CoordinatorBase,
        group: Name,
        *,
        where: Where | None = None,
        key: Callable[[Any], OwnedKey | None] | None = None,
        to: Callable[[Any], Name | Where | None] | None = None,
        host: str | None = None,
        transport: Any = None,
    ) -> None:
        check_installed(type(self).__name__)
        check_where(where)
        check_function("key", key, "the request")
        check_function("to", to, "the request")
        if transport is not None and not hasattr(transport, self._send_method):
            raise InvalidValue(
                f"'transport' of {type(self).__name__} must be like httpx's {self._pool_class}, "
                f"got {shortened(transport)}"
            )
        router = Router(coordinator, group, ends_calls_together=self._ends_calls_together)
        self._group = router.roster.group
        self._route = Route(router, check_host(host, self._group), where, key, transport is None, to)
        self._route.protocols = protocols_of(transport)
        self._pools = Pools(self._pool_class, transport)
        self._sockets: dict[Any, Address] = {}
        """The sockets on which threads may wait, with their peers."""
        self._open_blocks = 0
        """The `with` blocks that use this transport. Several clients may share it."""
        self._blocks_lock = RLock()
        self._is_close_pending = False
        """A close waits for the open calls, because a transport cannot tell to which client they belong."""
        self._closings: set[Future[None]] = set()
        """A future for each task or thread that may be closing the pools. A new call waits for them."""

    if not TYPE_CHECKING:

        def __getattr__(self, name: str) -> NoReturn:
            message = f"{type(self).__name__!r} object has no attribute {name!r}"
            if name in ("handle_request", "handle_async_request", "__enter__", "__aenter__"):
                message += "; give a Client a GroupTransport, and an AsyncClient an AsyncGroupTransport"
            raise AttributeError(message)

    def __repr__(self) -> str:
        return f"<{type(self).__name__} from host {self._route.host!r} to group {self._group!r}>"

    def _enter_block(self) -> None:
        with self._blocks_lock:
            self._open_blocks += 1

    def _leave_block(self) -> None:
        with self._blocks_lock:
            self._open_blocks = max(0, self._open_blocks - 1)
            if self._open_blocks == 0:
                self._is_close_pending = True

    def _request_close(self) -> None:
        with self._blocks_lock:
            self._open_blocks = 0  # a client that is closed by hand may never end its block
            self._is_close_pending = True

    @contextmanager
    def _closing(self) -> Iterator[list[Any]]:
        """Yield the pools for a pending close, or none while a call is open."""
        # This comes before the check, and a call opens before it waits, so one always sees the other.
        ended: Future[None] = Future()
        self._closings.add(ended)
        try:
            if self._route.router.has_open_calls:
                yield []
            else:
                self._is_close_pending = False
                yield self._pools.all()
        finally:
            self._closings.discard(ended)
            ended.set_result(None)


class GroupTransport(_Transport):
    """Sends each request of an `httpx.Client` or `httpx2.Client` to one member of a group.

    Threads may share it. Its arguments (`coordinator`, `group`, `where`, `key`, `to`, `host` and `transport`)
    and its rules are those of `AsyncGroupTransport`. Give its client a `timeout` of at least 10 s too. The
    guide is docs/calling.md#threads.

    Dead members:
        The transport wakes the threads that wait for a dead member by shutting down all of its sockets to
        that member's address. This has five consequences:

        - The inner transport must support httpx's `trace` extension.
        - Calls to any other member at the same address and port end too.
        - A GET cannot be ended alone. While another call to the same address waits for the node to return,
          the GET waits too, instead of moving to another member.
        - A thread that is still connecting is not woken until that attempt to connect has ended.
        - A reply that has fully arrived stays readable only on Linux.
    """

    _pool_class, _send_method = "HTTPTransport", "handle_request"
    _ends_calls_together = True  # httpx does not tell which of its sockets a waiting request uses

    def handle_request(self, request: Any) -> Any:
        """Send a request. If it was never sent, or is a GET or HEAD that was cut off, try another member.

        :meta private:
        """
        try:
            return self._send(request)
        finally:
            self._close_if_due()

    def _send(self, request: Any) -> Any:
        http = package_of(request.__class__)
        exchange = Exchange(self._route, http, request, lag=None)
        trace = partial(self._trace, exchange, request.extensions.get("trace"))
        while True:
            if (news := exchange.begin_attempt()) is not None:
                with suppress(TimeoutError, CoordinatorClosed):  # the next attempt reports both
                    news.result(exchange.remaining)
                continue
            try:
                for ended in self._closings.copy():
                    with suppress(TimeoutError):
                        ended.result(exchange.remaining)
                pool = self._pools.get(http, exchange.call.member)
                exchange.call.lost.call_when_done(partial(self._shut_down, exchange.call.member.address))
                response = block_unless_lost(exchange, pool.handle_request, exchange.outgoing_request(trace))
                if (refusal := exchange.refusal_of(response)) is not None:
                    response.close()
                    raise refusal
            except BaseException as error:
                if not exchange.fail_attempt(error):
                    raise
            else:
                SyncBody.attach(exchange, response, self._close_if_due)
                return response

    def close(self) -> None:
        """Close the connections, as soon as no call is open. The transport can be used again."""
        self._request_close()
        self._close_if_due()

    def __enter__(self) -> Self:
        self._enter_block()
        return self

    def __exit__(self, *error: object) -> None:
        self._leave_block()
        self._close_if_due()

    def _close_if_due(self) -> None:
        if self._is_close_pending:
            with self._closing() as pools:
                for pool in pools:
                    pool.close()

    def _trace(self, exchange: Exchange, callers_trace: Any, event: str, info: dict[str, Any]) -> None:
        """Learn of new sockets, which httpx otherwise shows only with the response."""
        exchange.check_seal(event, info)
        exchange.note_progress(event)
        if event == "connection.start_tls.failed":
            probe_gil()  # the exchange judges a timeout by its lateness
        if callers_trace is not None:
            callers_trace(event, info)
        if not exchange.steer_connection(event, info):
            info["return_value"].close()
            raise exchange.http.ConnectError(UNPROVED)
        if event in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            stream = info["return_value"]
            self._add_socket(stream.get_extra_info("socket"), exchange.call.member.address)
            # A death cannot wake a thread that is connecting. Its attempt ends now, while still unsent.
            if exchange.call.lost.done():
                stream.close()
                raise exchange.loss_error()

    def _add_socket(self, new: Any, address: Address) -> None:
        for sock in self._sockets.copy():
            if sock.fileno() < 0:
                self._sockets.pop(sock, None)
        if new is not None:
            self._sockets[new] = address

    def _shut_down(self, address: Address) -> None:
        """Wake the threads that wait for a lost machine, which `close` would not. Runs in the gossip loop."""
        self._route.router.mark_cut_off(address)  # first, or a reader could take the shutdown for the end
        for sock, peer in self._sockets.copy().items():
            if peer == address:
                # `SSLSocket.shutdown` would make a reader take encrypted bytes for the reply.
                plain: Any = super(ssl.SSLSocket, sock) if isinstance(sock, ssl.SSLSocket) else sock
                with suppress(OSError):
                    plain.shutdown(socket.SHUT_RDWR)


class AsyncGroupTransport(_Transport):
    """Sends each request of an `httpx.AsyncClient` or `httpx2.AsyncClient` to one member of a group.

    It works in asyncio and trio, and may be created before the coordinator starts. Keep one for the life of
    the process, because it learns which members fail. Give its client a `timeout` of at least 10 s, because
    httpx's default of 5 s ends a call that could outlast a short network outage. The guide, docs/calling.md,
    says how members are chosen, and which requests are repeated.

    A call lasts until its response is closed. `response.extensions["member_id"]` names the member, and the
    inner transport finds the same in `request.extensions`.

    Args:
        coordinator: The coordinator of this process, which need not be a member of the group.
        group: The group to call. Only members that publish a port get calls.
        where: A function that takes a member's id and capabilities, and returns whether the member may get
            a request. A rejected member is never called, even if there is no other. If the function raises,
            only that member is skipped.
        key: A function that takes the request, and returns text, bytes, an `int`, a `UUID` or `None`. A
            request with a key goes to the key's owner.
        to: A function that takes the request, and returns a member's id, a further `where` for this
            request, or `None`. Like `where` and `key`, it runs in the caller's task or thread, for each call.
        host: The host in the URLs, by default the group's id. It remains the `Host` header, and the name in
            TLS of a server with its own certificate. A port in the URL is ignored.
        transport: The inner transport, which makes the connections. Set `verify`, `limits` and `http2` on
            it, because a client with a transport ignores its own. The default does not limit the number of
            connections, keeps up to 160 idle ones, and uses TCP keepalive.

    Raises:
        InvalidValue: An argument is invalid. A mock is refused as the coordinator.

    Sealed members:
        A request to a `Server` travels over mutual TLS under the cluster's key, although its URL says `http`.
        The inner transport sees the URL `https://<node id>.<key id>.gossipgroups.invalid`, and its own
        `verify` does not apply. It must connect directly, through httpcore, and keep that scheme and host.
        Otherwise, as with a proxy or aiohttp, the request fails unsent.

        It must also pass on the request's `trace` extension, which applies the seal. A `trace` of its own
        must call the original with the same arguments. Without that, the name does not resolve. If the inner
        transport connects nonetheless, the request is unprotected, and its reply raises `ProtocolError`.

    Errors of a request:
        They are the exceptions of the client's own package, httpx or httpx2.

        - `ConnectError`: no member became suitable within the request's connect timeout (30 s if it has
          none), or the coordinator is not running.
        - `UnsupportedProtocol`: the URL's host is not `host`.
        - Any other `TransportError` names the member, and says whether the request may have taken effect.
          Open calls and WebSockets end with one if their member's node is dead and has not returned, even
          if the member had already left the group. A reply that has fully arrived stays readable.

    Named members:
        If `to` returns an id, the request goes to that member or fails, and its key is ignored. The member
        may be busy, avoided or finishing its conversations, but it needs a port, and `where` must accept
        it. A new process that joins with the same id gets these requests, without the old conversations.

        - If the member has left, or its process has ended, the request raises `ConnectError` at once, with
          `has gone` in the message.
        - If the member is not yet known, or its node has only stopped answering, the request waits for it,
          up to the connect timeout. So may a caller that started after the member had gone, because it may
          have no record of a hosted member, or of one that left while its process kept running.

    MCP sessions:
        A request with an `Mcp-Session-Id` goes to the member that issued the id. For this purpose, the
        transport adds a prefix to the id in each reply, and removes the prefix from each request. Once that
        member has gone, the request goes to another, whose 404 tells the client to start a new session. A
        connection that merely times out does not move the request, because the session may be intact.

    Sharing:
        httpx clients can share a transport. Its connections close when the last `with` block ends, or a
        client is closed by hand, but only once no call is open. So a close ends neither a request nor a
        streamed response; close those yourself. Async clients that share a transport at the same time must be
        in one event loop.

    Example:
        import asyncio

        import httpx2
        import uvicorn
        from fastapi import FastAPI

        from gossipgroups import get_coordinator
        from gossipgroups.calling import AsyncGroupTransport, Server

        app = FastAPI()


        @app.get("/greeting")
        async def greeting():
            return "Hello"


        async def main():
            async with get_coordinator("gossip:///transport-example", "alice") as coordinator:
                config = uvicorn.Config(app, host="0.0.0.0", port=0, log_level="warning")
                server = Server(config, coordinator, "agents")  # usually in another process
                serving = asyncio.create_task(server.serve())

                transport = AsyncGroupTransport(coordinator, "agents")
                async with httpx2.AsyncClient(transport=transport, timeout=30) as http:
                    reply = await http.get("http://agents/greeting")
                    print(reply.json(), "from", reply.extensions["member_id"])

                server.should_exit = True
                await serving


        asyncio.run(main())
    """

    _pool_class, _send_method = "AsyncHTTPTransport", "handle_async_request"

    async def handle_async_request(self, request: Any) -> Any:
        """Send a request. If it was never sent, or is a GET or HEAD that was cut off, try another member.

        :meta private:
        """
        try:
            return await self._send(request)
        finally:
            await self._close_if_due()

    async def _send(self, request: Any) -> Any:
        http = package_of(request.__class__)
        lag = self._route.lag = lag_of_running_loop(self._route.lag)
        exchange = Exchange(self._route, http, request, lag)
        trace = partial(self._trace, exchange, request.extensions.get("trace"))
        while True:
            if (news := exchange.begin_attempt()) is not None:
                with suppress(CoordinatorClosed):  # the next attempt reports it
                    await wait_until_done(news, exchange.remaining)
                continue
            try:
                for ended in self._closings.copy():
                    await wait_until_done(ended, exchange.remaining)
                pool = self._pools.get(http, exchange.call.member)
                outgoing = exchange.outgoing_request(trace)
                response = await unless_lost(exchange, pool.handle_async_request(outgoing))
                if (refusal := exchange.refusal_of(response)) is not None:
                    await response.aclose()
                    raise refusal
            except BaseException as error:
                if not exchange.fail_attempt(error):
                    raise
            else:
                AsyncBody.attach(exchange, response, self._close_if_due)
                return response

    async def aclose(self) -> None:
        """Close the connections, as soon as no call is open. The transport can be used again."""
        self._request_close()
        await self._close_if_due()

    async def __aenter__(self) -> Self:
        self._enter_block()
        return self

    async def __aexit__(self, *error: object) -> None:
        self._leave_block()
        await self._close_if_due()

    async def _close_if_due(self) -> None:
        if self._is_close_pending:
            with self._closing() as pools:
                for pool in pools:
                    await pool.aclose()

    async def _trace(self, exchange: Exchange, callers_trace: Any, event: str, info: dict[str, Any]) -> None:
        exchange.check_seal(event, info)
        exchange.note_progress(event)
        if callers_trace is not None:
            await callers_trace(event, info)
        if not exchange.steer_connection(event, info):
            await info["return_value"].aclose()
            raise exchange.http.ConnectError(UNPROVED)
