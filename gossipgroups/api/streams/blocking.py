"""Event streams for threads and for asyncio. The coordinator never waits for a reader."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import partial
from typing import Self

from gossipgroups.api.reentrancy import SharedLock
from gossipgroups.api.streams.feeds import Feeds, Reader
from gossipgroups.events import Event
from gossipgroups.runtime.handle import NodeHandle


class BlockingEventStream:
    """The events of a coordinator, one after the other.

    Threads read them with `for event in stream`, and asyncio with `async for`. The stream begins when it is
    made. Use it as a context manager, so that it ends when nobody reads it any more.
    """

    def __init__(self, reader: Reader, lock: SharedLock, check_process: Callable[[], None]) -> None:
        self._reader = reader
        self._lock = lock
        """The lock of all streams of the coordinator."""
        self._check_process = check_process

    def close(self) -> None:
        """End the iteration after the events that wait."""
        self._lock.call(self._reader.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        self._check_process()
        with self._lock:
            while (event := self._reader.take()) is None:
                if self._reader.is_closed:
                    raise StopIteration
                arrived = threading.Lock()
                arrived.acquire()
                self._reader.wake_by(arrived.release)
                try:
                    self._lock.wait_for(arrived)
                finally:
                    self._reader.wake_no_more(arrived.release)
        return event

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        import asyncio  # noqa: PLC0415 - only with asyncio

        from gossipgroups.api.asyncio_bridge import caller_here  # noqa: PLC0415

        call_here = caller_here()
        while True:
            arrived = asyncio.Event()
            wake = partial(call_here, arrived.set)
            with self._lock:
                if (event := self._reader.take()) is not None:
                    return event
                if self._reader.is_closed:
                    raise StopAsyncIteration
                self._reader.wake_by(wake)
            try:
                await arrived.wait()
            finally:
                with self._lock:
                    self._reader.wake_no_more(wake)  # if the wait was cancelled


class BlockingStreams:
    """The event streams of one run of a coordinator. May be used by several threads."""

    def __init__(self) -> None:
        self._lock = SharedLock()
        self._feeds = Feeds()
        self._closed = False

    def open(self, group: str | None, buffer: int, handle: NodeHandle) -> BlockingEventStream:
        """Open a stream of the events from now on."""
        # Under the lock, so that no event comes between the number and the stream.
        with self._lock:
            reader = Reader(self._feeds, group, handle.snapshot.sequence, buffer)
            if self._closed:
                reader.close()
        return BlockingEventStream(reader, self._lock, handle.check_process)

    def offer(self, events: list[Event], sequence: int) -> None:
        """Give events to all streams. `sequence` is the number of the first one."""
        self._lock.call(lambda: self._offer(events, sequence))

    def close(self) -> None:
        """End all streams, because the coordinator has stopped."""
        self._lock.call(self._end)

    def _offer(self, events: list[Event], sequence: int) -> None:
        for number, event in enumerate(events, sequence):
            self._feeds.add(event, number)

    def _end(self) -> None:
        self._closed = True
        self._feeds.close()
