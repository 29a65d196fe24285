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
    """An iterator over a coordinator's events: use `for` in threads and `async for` in asyncio.

    Buffering starts when the stream is created. Use it as a context manager to ensure that it is closed.
    """

    def __init__(self, reader: Reader, lock: SharedLock, check_process: Callable[[], None]) -> None:
        self._reader = reader
        self._lock = lock
        """Shared by all of the coordinator's streams."""
        self._check_process = check_process

    def close(self) -> None:
        """Close the stream. Buffered events can still be read."""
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
                self._reader.add_waiter(arrived.release)
                try:
                    self._lock.wait_for(arrived)
                finally:
                    self._reader.remove_waiter(arrived.release)
        return event

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc_info: object) -> None:
        self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        import asyncio  # noqa: PLC0415 - only with asyncio

        from gossipgroups.api.asyncio_bridge import current_scheduler  # noqa: PLC0415

        schedule = current_scheduler()
        while True:
            arrived = asyncio.Event()
            wake = partial(schedule, arrived.set)
            with self._lock:
                if (event := self._reader.take()) is not None:
                    return event
                if self._reader.is_closed:
                    raise StopAsyncIteration
                self._reader.add_waiter(wake)
            try:
                await arrived.wait()
            finally:
                with self._lock:
                    self._reader.remove_waiter(wake)  # if the wait was cancelled


class BlockingStreams:
    """The event streams of one run of a coordinator. Thread-safe."""

    def __init__(self) -> None:
        self._lock = SharedLock()
        self._feeds = Feeds()
        self._closed = False

    def open(self, group: str | None, buffer: int, handle: NodeHandle) -> BlockingEventStream:
        """Open a stream of subsequent events."""
        # Lock so that no event arrives between reading the sequence number and registering the reader.
        with self._lock:
            reader = Reader(self._feeds, group, handle.snapshot.sequence, buffer)
            if self._closed:
                reader.close()
        return BlockingEventStream(reader, self._lock, handle.check_process)

    def offer(self, events: list[Event], sequence: int) -> None:
        """Publish events to all streams. `sequence` is the number of the first one."""
        self._lock.call(lambda: self._offer(events, sequence))

    def close(self) -> None:
        """Close all streams after the coordinator stops."""
        self._lock.call(self._end)

    def _offer(self, events: list[Event], sequence: int) -> None:
        for number, event in enumerate(events, sequence):
            self._feeds.add(event, number)

    def _end(self) -> None:
        self._closed = True
        self._feeds.close()
