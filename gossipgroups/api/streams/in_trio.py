"""Event streams in trio. The coordinator never waits for a reader."""

from __future__ import annotations

import trio

from gossipgroups.api.streams.feeds import Reader
from gossipgroups.api.streams.queue import EventQueue
from gossipgroups.events import Event


class Backlog:
    """A bounded queue of events. `put` never waits, `get` does."""

    def __init__(self, limit: int) -> None:
        self._queue = EventQueue(limit)
        self._arrived = trio.Event()
        self._closed = False

    def put(self, event: Event) -> bool:
        """Add an event. If the queue is full, count it in an `EventsLost` and return false."""
        kept = self._queue.put(event)
        self._arrived.set()
        return kept

    def close(self, *, drop: bool) -> None:
        """Make `get` return `None` once the queue is drained, or immediately with `drop`."""
        if drop:
            self._queue.clear()
        self._closed = True
        self._arrived.set()

    async def get(self) -> Event | None:
        """Wait for the next event. Returns `None` when the queue is closed and empty."""
        while not self._queue and not self._closed:
            if self._arrived.is_set():  # otherwise another task waits for this `trio.Event` already
                self._arrived = trio.Event()
            await self._arrived.wait()
        return self._queue.take() if self._queue else None


class EventStream:
    """An async iterator over a coordinator's events."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def close(self) -> None:
        """Close the stream. Buffered events can still be read."""
        self._reader.close()

    def __aiter__(self) -> EventStream:
        return self

    async def __anext__(self) -> Event:
        await trio.lowlevel.checkpoint()
        while (event := self._reader.take()) is None:
            if self._reader.is_closed:
                raise StopAsyncIteration
            arrived = trio.Event()
            self._reader.add_waiter(arrived.set)
            try:
                await arrived.wait()
            finally:
                self._reader.remove_waiter(arrived.set)
        return event
