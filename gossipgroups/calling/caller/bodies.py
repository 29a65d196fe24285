"""Response bodies that keep their call open until they are closed, and never end short without an error."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from functools import cache, partial
from typing import Any

from gossipgroups.calling.caller.exchange import SWITCHING_PROTOCOLS, Exchange
from gossipgroups.calling.loops import TimeLimit

READ_GRACE = 0.25
"""Seconds for each read after a node's death, so that a reply that has already arrived stays readable."""


async def unless_lost[T](exchange: Exchange, operation: Awaitable[T]) -> T:
    """Await a member, or raise a `TransportError` if its node dies: a lost machine closes no connection."""
    limit = TimeLimit(cut_by=exchange.call.lost, grace=READ_GRACE)
    try:
        async with limit:
            return await operation
    except TimeoutError:
        if not limit.has_expired:
            raise
    except Exception as error:
        exchange.raise_if_lost(error)
        exchange.raise_if_seal_broke(error)
        raise
    raise exchange.loss_error()


def block_unless_lost[T](exchange: Exchange, operation: Callable[..., T], *arguments: object) -> T:
    """`unless_lost` for a thread, which its transport wakes by shutting down the socket."""
    try:
        return operation(*arguments)
    except Exception as error:
        exchange.raise_if_lost(error)
        raise


class Body:
    """Wraps the stream of a member's response."""

    interface: str
    """The name of the class in httpx and httpx2 from which a stream of this kind must inherit."""

    def __init__(self, exchange: Exchange, response: Any, after_close: Callable[[], Any]) -> None:
        self._exchange, self._after_close = exchange, after_close
        self._stream = response.stream
        self._headers, self._extensions = response.headers, response.extensions

    @classmethod
    def attach(cls, exchange: Exchange, response: Any, after_close: Callable[[], Any]) -> None:
        """Make the call last until the response is closed. An async body awaits `after_close`."""
        exchange.accept(response)
        if response.is_closed:  # an inner transport has read it, as a mock or a cache does
            exchange.finish()
        else:
            body: Any = cls
            response.stream = _class_for(exchange.http, body)(exchange, response, after_close)

    def __del__(self) -> None:
        self._exchange.release()  # or a response that nobody closes would count as load for ever


@cache
def _class_for(http: Any, body: Any) -> Any:
    """Derive a body's class for httpx or httpx2, because each rejects the streams of the other."""
    return type(body.__name__, (body, getattr(http, body.interface)), {})


class SyncBody(Body):
    """The body for a `Client`."""

    interface = "SyncByteStream"

    def __iter__(self) -> Iterator[bytes]:
        chunks = iter(self._stream)
        try:
            while (chunk := block_unless_lost(self._exchange, next, chunks, None)) is not None:
                self._exchange.note_data()
                yield chunk
            if self._exchange.call.is_cut_off and not self._has_framing():
                raise self._exchange.loss_error()  # the transport's own shutdown looked like the end
        except BaseException as error:
            self._exchange.fail(error)
            raise
        finally:
            if isinstance(chunks, Generator):
                chunks.close()

    def close(self) -> None:
        """End the call."""
        self._exchange.finish()
        self._stream.close()
        self._after_close()

    def _has_framing(self) -> bool:
        is_http2 = self._extensions.get("http_version") == b"HTTP/2"
        return is_http2 or "content-length" in self._headers or "transfer-encoding" in self._headers


class AsyncBody(Body):
    """The body for an `AsyncClient`."""

    interface = "AsyncByteStream"

    def __init__(self, exchange: Exchange, response: Any, after_close: Callable[[], Any]) -> None:
        super().__init__(exchange, response, after_close)
        if response.status_code == SWITCHING_PROTOCOLS and "network_stream" in self._extensions:
            self._extensions["network_stream"] = UpgradedStream(exchange, self._extensions["network_stream"])

    async def __aiter__(self) -> AsyncIterator[bytes]:
        chunks = aiter(self._stream)
        try:
            # A cancel scope must not span a `yield`, so each read has its own.
            while (chunk := await unless_lost(self._exchange, anext(chunks, None))) is not None:
                self._exchange.note_data()
                yield chunk
        except BaseException as error:
            self._exchange.fail(error)
            raise
        finally:
            if isinstance(chunks, AsyncGenerator):
                await chunks.aclose()

    async def aclose(self) -> None:
        """End the call."""
        self._exchange.finish()
        await self._stream.aclose()
        await self._after_close()


class UpgradedStream:
    """The connection of a WebSocket, which its client reads and writes without the response's body."""

    def __init__(self, exchange: Exchange, stream: Any) -> None:
        self._exchange, self._stream = exchange, stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    async def read(self, *arguments: Any, **options: Any) -> Any:
        """Read as the connection does."""
        return await self._run(partial(self._stream.read, *arguments, **options))

    async def write(self, *arguments: Any, **options: Any) -> Any:
        """Write as the connection does."""
        return await self._run(partial(self._stream.write, *arguments, **options))

    async def _run[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        try:
            return await unless_lost(self._exchange, operation())
        except self._exchange.http.TransportError as loss:
            self._exchange.fail(loss)
        # The client expects the errors of httpcore, which a closed connection raises.
        await self._stream.aclose()
        return await operation()
