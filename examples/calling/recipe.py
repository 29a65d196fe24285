"""Calling members: both sides of HTTP, A2A, MCP or gRPC between the members of a group. Copy this module.

A `Server` publishes its port, and leaves before it stops accepting. `Clients` keeps a connection to each
member, and chooses one for each call. docs/calling.md explains both.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import signal
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Generic, Self, TypeVar

import uvicorn

from gossipgroups import BlockingCoordinator, GossipError, MemberLeftGroup, View

C = TypeVar("C")
T = TypeVar("T")
logger = logging.getLogger(__name__)

GRACE = 1.0
"""Seconds for which a server keeps accepting after its leave, for the requests that are on their way."""
CONNECT_TIMEOUT = 10.0
"""Seconds in which a connection must open, or close."""
FIRST_DELAY, MAX_DELAY = 0.1, 5.0
"""Seconds before a failed connection is replaced. The delay doubles until one opens."""


async def _until_joined(coordinator: BlockingCoordinator) -> None:
    while coordinator.phase == "starting":  # with `on_ready`, until a seed answers
        await asyncio.sleep(FIRST_DELAY)


@asynccontextmanager
async def advertised(
    coordinator: BlockingCoordinator, group: str, capabilities: Any, member_id: str | None = None
) -> AsyncIterator[None]:
    """Be a member during the block. Enter it once the server listens, and stop the server after it."""
    await _until_joined(coordinator)
    try:
        await coordinator.join_group(group, capabilities, member_id=member_id, create=True)
        yield
    finally:
        with suppress(GossipError):  # the coordinator may have stopped
            await coordinator.leave_group(group, member_id)
        await asyncio.sleep(GRACE)


def _ends_the_program(number: int) -> bool:
    """Return whether a signal lacks a handler that must be called too, such as another server's."""
    handler = signal.getsignal(number)
    return not (callable(handler) if number == signal.SIGTERM else inspect.ismethod(handler))


class Server(uvicorn.Server):
    """A server that is a member for as long as it accepts requests, with its "port" in the capabilities."""

    def __init__(
        self,
        config: uvicorn.Config,
        coordinator: BlockingCoordinator,
        group: str,
        member_id: str | None = None,
        **capabilities: Any,
    ) -> None:
        # Clients must close an idle connection first, or a request could meet the server's close.
        config.timeout_keep_alive = max(config.timeout_keep_alive, 75)
        super().__init__(config)
        self.capabilities = capabilities
        self._advertised = partial(advertised, coordinator, group, capabilities, member_id)

    async def serve(self, sockets: list[socket.socket] | None = None) -> None:
        # uvicorn raises its signal again at the end, which would skip the caller's cleanup.
        with ExitStack() as handlers:
            for number in (signal.SIGINT, signal.SIGTERM):
                if _ends_the_program(number):
                    handlers.callback(signal.signal, number, signal.signal(number, signal.SIG_IGN))
            await super().serve(sockets)

    async def main_loop(self) -> None:
        # uvicorn's port is open for as long as this runs. Its lifespan ends too late for the leave.
        self.capabilities["port"] = self.servers[0].sockets[0].getsockname()[1]
        async with asyncio.TaskGroup() as tasks:
            membership = tasks.create_task(self._stay_advertised())
            await super().main_loop()
            membership.cancel()

    async def _stay_advertised(self) -> None:
        async with self._advertised():
            await asyncio.Event().wait()


@dataclass(eq=False)
class Connection(Generic[C]):
    """One connection to the member `name`, with the `client` that `connect` yielded."""

    name: str
    endpoint: tuple[str, int]
    client: C = field(init=False)
    is_open: bool = False
    is_retired: bool = False
    """Whether it takes no new calls."""
    calls: dict[asyncio.Timeout, None] = field(default_factory=dict)
    last_call: int = 0
    is_finished: asyncio.Event = field(default_factory=asyncio.Event)

    def retire(self) -> None:
        """Close the connection after its open calls."""
        self.is_retired = True
        if not self.calls:
            self.is_finished.set()

    def abort_calls(self) -> None:
        for call in self.calls:
            if not call.expired():
                call.reschedule(0)


class Clients(Generic[C]):
    """Keeps a connection to each member that has a "port", until it is closed or the coordinator stops.

    `connect(host, port)` returns an async context manager that yields a client. `errors` are the exceptions
    that mean a broken connection. Each attempt of a call has `timeout` seconds.
    """

    def __init__(
        self,
        coordinator: BlockingCoordinator,
        group: str,
        connect: Callable[[str, int], AbstractAsyncContextManager[C]],
        errors: tuple[type[Exception], ...],
        timeout: float = 30.0,
    ) -> None:
        self.connections: dict[str, Connection[C]] = {}
        """The latest connection to each member."""
        self._connect, self._timeout = connect, timeout
        self._errors: tuple[type[Exception], ...] = (*errors, TimeoutError)
        self._capabilities: Mapping[str, Any] = {}
        self._busy: frozenset[str] = frozenset()
        self._tasks: dict[Connection[C], asyncio.Task[None]] = {}
        self._changed = asyncio.Event()
        self._call_count = 0
        self._following = asyncio.create_task(self._follow(coordinator, group))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *error: object) -> None:
        self._following.cancel()
        await asyncio.wait([self._following, *self._tasks.values()])

    async def call(
        self,
        request: Callable[[Connection[C]], Awaitable[T]],
        where: Callable[[str, Any], bool] = lambda name, capabilities: True,
        attempts: int = 1,
    ) -> T:
        """Await `request` with the least loaded member that `where` accepts, waiting for one if necessary.

        A failed attempt may have taken effect, so allow several only for a request that is safe to repeat.
        """
        failed: list[str] = []
        while True:
            connection = await self._choose(where, failed)
            self._call_count = connection.last_call = self._call_count + 1
            try:
                async with asyncio.timeout(self._timeout) as call:
                    connection.calls[call] = None
                    return await request(connection)
            except self._errors:
                self._replace(connection, FIRST_DELAY)
                failed.append(connection.name)  # the group may take seconds to notice
                if len(failed) >= attempts:
                    raise
            finally:
                del connection.calls[call]
                if connection.is_retired:
                    connection.retire()

    async def _choose(self, where: Callable[[str, Any], bool], failed: list[str]) -> Connection[C]:
        def rank(connection: Connection[C]) -> tuple[float, ...]:
            # A published load is always a little old, so count our own open calls too.
            load = max(self._capabilities[connection.name].get("load") or 0, len(connection.calls))
            return failed.count(connection.name), load, connection.last_call

        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout):
                while not self._following.done():
                    usable = [
                        connection
                        for name, connection in self.connections.items()
                        if connection.is_open
                        and name not in self._busy
                        and where(name, self._capabilities[name])
                    ]
                    if usable:
                        return min(usable, key=rank)
                    await self._changed.wait()
        following = self._following
        if following.done() and not following.cancelled() and (cause := following.exception()):
            raise LookupError(f"cannot follow the group: {cause}") from cause
        raise LookupError("no suitable member is reachable")

    async def _follow(self, coordinator: BlockingCoordinator, group: str) -> None:
        coordinator.watch_leave_group(group, self._on_leave)
        try:
            await _until_joined(coordinator)
            async for view in coordinator.views(group):
                self._on_view(view)
        finally:
            self.connections.clear()
            for connection, task in self._tasks.items():
                connection.retire()
                task.cancel()
            self._notify()
            with suppress(GossipError):
                coordinator.unwatch_leave_group(group, self._on_leave)

    def _on_view(self, view: View) -> None:
        self._capabilities, self._busy = dict(view.capabilities), view.busy
        endpoints = {
            name: (view.addresses[name].host, capabilities["port"])
            for name, capabilities in self._capabilities.items()
            if isinstance(capabilities, dict) and "port" in capabilities
        }
        for name, connection in list(self.connections.items()):
            if name in view.left or endpoints.get(name) != connection.endpoint:
                self.connections.pop(name).retire()
        for name, endpoint in endpoints.items():
            if name not in self.connections:
                self._open(Connection(name, endpoint), delay=0)
        self._notify()

    def _on_leave(self, event: MemberLeftGroup) -> None:
        # A member that left finishes its calls, but a lost machine would never answer or close them.
        for connection in self._tasks:
            if connection.name == event.member_id and event.reason == "failed":
                connection.abort_calls()

    def _open(self, connection: Connection[C], delay: float) -> None:
        self.connections[connection.name] = connection
        self._tasks[connection] = task = asyncio.create_task(self._keep(connection, delay))
        task.add_done_callback(lambda _: self._tasks.pop(connection))

    def _replace(self, connection: Connection[C], delay: float) -> None:
        if not connection.is_retired:
            connection.retire()
            self._open(Connection(connection.name, connection.endpoint), delay)

    async def _keep(self, connection: Connection[C], delay: float) -> None:
        """Open and close a client in one task, as every client that is built on anyio requires."""
        await asyncio.sleep(delay)
        try:
            async with (
                asyncio.timeout(CONNECT_TIMEOUT) as limit,
                self._connect(*connection.endpoint) as client,
            ):
                limit.reschedule(None)
                connection.client, connection.is_open, delay = client, True, 0
                self._notify()
                await connection.is_finished.wait()
                limit.reschedule(asyncio.get_running_loop().time() + CONNECT_TIMEOUT)
        except Exception as error:
            if not connection.is_retired:
                logger.warning("the connection to %s failed: %r", connection.name, error)
            self._replace(connection, min(max(2 * delay, FIRST_DELAY), MAX_DELAY))
        finally:
            connection.abort_calls()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
