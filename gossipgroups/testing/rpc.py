"""Calls between simulated hosts, as a replacement for a program's HTTP or RPC client in tests.

The request and the reply each travel like one segment of an established TCP connection.
"""

import asyncio
import errno
import inspect
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, overload

import trio

from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.process.futures import Future
from gossipgroups.process.logs import error_hook
from gossipgroups.protocol.ids import Address
from gossipgroups.testing.hosts import LOOPBACK, is_worker
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.process import Process
from gossipgroups.testing.recorder import describe_error
from gossipgroups.testing.threads.program import ThreadedProgram
from gossipgroups.testing.threads.turns import here
from gossipgroups.transport.network import current_network, in_asyncio


@overload
async def call[T](host: str, function: Callable[..., Awaitable[T]], /, *args: Any, **kwargs: Any) -> T: ...
@overload
async def call[T](host: str, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T: ...
async def call(host: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Run a function in the program on another host, and return its result or raise its exception.

    In a test, `gossipgroups.testing.rpc.call` replaces a client that cannot be simulated, such as grpcio.
    It works in trio and in asyncio. `examples/remote_calls.py` is a property test that uses it.

    The request and the reply are delayed and retransmitted, as in TCP. The call waits without a time limit
    for a paused host, and for a machine that went down after it received the request. If the caller is
    cancelled, the function may still run. In `Schedule.play`, an `AssertionError` in the function fails the
    test even if the reply is lost.

    Args:
        host: The name or address of the simulated host, or the name of one of its workers.
        function: A sync or async function. It runs as a task of the host's oldest running program, so it is
            paused and killed with that program.
        *args: The function's arguments. They and its result are not copied, and neither their size nor a
            simulated NAT affects the call.
        **kwargs: The function's keyword arguments.

    Raises:
        ConnectionRefusedError: No program runs on the host.
        ConnectionResetError: The program ends during the call, or the function is cancelled.
        TimeoutError: The request or the reply cannot be delivered for 100 s, for example because the machine
            is already down.

    Example:
        import asyncio

        from gossipgroups.testing import Schedule, rpc

        rows = []

        async def program(host):
            if host == "worker":
                await asyncio.sleep(1)  # until the database has started
                await rpc.call("database", rows.append, "order 1")
            await asyncio.Event().wait()

        Schedule(("database", "worker")).play(program, backend="asyncio")
        assert rows == ["order 1"]
    """
    network = _check_call(host, function)
    done: asyncio.Event | trio.Event = asyncio.Event() if in_asyncio.get() else trio.Event()
    exchange = Exchange(network, host, partial(function, *args, **kwargs))
    exchange.outcome.call_when_done(done.set)
    if isinstance(done, trio.Event):
        await trio.lowlevel.checkpoint_if_cancelled()
    exchange.send_request()
    try:
        await done.wait()
    finally:
        exchange.note_failure()
    if isinstance(done, trio.Event):
        await trio.lowlevel.checkpoint_if_cancelled()  # the caller may have been killed while it was paused
    return exchange.outcome.result()


def call_blocking[T](host: str, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> T:
    """Like `call`, but for a blocking program: run `function(*args, **kwargs)` on `host`, and wait for it.

    If the program on that host is a blocking one too, the function runs in a new thread there.
    """
    network, thread = _check_call(host, function), here.thread
    if thread is None:
        raise InvalidValue(f"cannot block on a call to host {host!r} outside a blocking program; use `call`")
    exchange = Exchange(network, host, partial(function, *args, **kwargs))
    thread.group.simulation.call_in_trio(exchange.send_request)
    try:
        result: T = exchange.outcome.result()
    finally:
        exchange.note_failure()
    return result


def _check_call(host: str, function: object) -> SimulatedNetwork:
    network = current_network.get()
    if not isinstance(network, SimulatedNetwork):
        raise InvalidValue(
            f"cannot call host {host!r} without a simulated network; use Schedule.play or SimulatedNetwork"
        )
    if not callable(function):
        if inspect.iscoroutine(function):
            function.close()
        raise InvalidValue(
            f"cannot call {shortened(function)} on host {host!r}; pass a function and its arguments"
        )
    return network


class Exchange:
    """One request and its reply. `outcome` completes when it has reached the caller's host."""

    def __init__(self, network: SimulatedNetwork, host: str, function: Callable[[], Any]) -> None:
        self.outcome: Future[Any] = Future()
        self._network = network
        self._udp = network._udp
        self._function = function
        self._host = host
        self._caller = network._calling_process()
        self._source = Address(LOOPBACK if self._caller is None else self._caller.host, 0)
        self._target = Address(network.address(host), 0)
        self._server: Process

    def send_request(self) -> None:
        """Send the request, unless the caller is being killed."""
        if self._caller is None or self._caller.is_alive:
            self._send(self._source, self._target, self._on_request)

    def note_failure(self) -> None:
        """Add the call to the history, unless it has returned."""
        if self._caller is not None and not self.outcome.done():
            self._caller.note(f"the call to {self._host} was cancelled without a reply")
        elif self._caller is not None and (error := self.outcome.error) is not None:
            self._caller.note(f"the call to {self._host} raised {describe_error(error)}")

    def _on_request(self) -> None:
        if self._caller is not None and self._caller.is_silent:
            return  # its kernel cannot have retransmitted
        if self._target.host in self._udp.silent:  # the machine went down while the request was in flight
            self.send_request()
        elif processes := self._find_servers():
            self._server = processes[0]
            self._server.at_exit[self._on_server_exit] = None
            self._server.start_task(self._serve)
        else:
            self._reply(None, OSError(errno.ECONNREFUSED, f"no program is running on {self._host}"))

    def _find_servers(self) -> list[Process]:
        if is_worker(self._host):
            return self._network._processes_of(self._host)
        return self._network._processes_on([self._target.host])

    async def _serve(self) -> None:
        result, error = None, None
        try:
            if isinstance(program := self._server.loop, ThreadedProgram):
                result = await program.run_in_thread(self._function, "gossipgroups-rpc")
            elif inspect.isawaitable(result := self._function()):
                result = await result
        except Exception as raised:
            error = raised
            if isinstance(raised, AssertionError) and (fail_test := error_hook.get()) is not None:
                fail_test(raised)  # the reply may be lost, or the caller may have given up
        except asyncio.CancelledError:  # a real server would close the connection
            error = OSError(errno.ECONNRESET, f"the call was cancelled on {self._host}")
        if self._server.is_alive:
            del self._server.at_exit[self._on_server_exit]
            self._reply(result, error)

    def _on_server_exit(self) -> None:
        if not self._server.is_silent:
            self._reply(None, OSError(errno.ECONNRESET, f"the program on {self._host} ended during the call"))

    def _reply(self, result: Any, error: Exception | None) -> None:
        finish = self.outcome.set_result if error is None else self.outcome.set_exception
        self._send(self._target, self._source, partial(finish, result if error is None else error))

    def _send(self, source: Address, target: Address, arrived: Callable[[], None]) -> None:
        error = OSError(errno.ETIMEDOUT, f"the call to {self._host} timed out")
        lost = partial(self.outcome.set_exception, error)
        self._udp.start()
        self._udp.tcp.send(source, target, self._udp.host_rng(source.host), arrived, lost)
