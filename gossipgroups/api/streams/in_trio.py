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
        """Add an event. Returns false if the queue is full: then an `EventsLost` counts it in its place."""
        kept = self._queue.put(event)
        self._arrived.set()
        return kept

    def close(self, *, drop: bool) -> None:
        """Let `get` return `None`: after the events that wait, or at once with `drop`."""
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
    """The events of a coordinator, one after the other: `async for event in stream`."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    def close(self) -> None:
        """End the iteration after the events that wait."""
        self._reader.close()

    def __aiter__(self) -> EventStream:
        return self

    async def __anext__(self) -> Event:
        await trio.lowlevel.checkpoint()
        while (event := self._reader.take()) is None:
            if self._reader.is_closed:
                raise StopAsyncIteration
            arrived = trio.Event()
            self._reader.wake_by(arrived.set)
            try:
                await arrived.wait()
            finally:
                self._reader.wake_no_more(arrived.set)
        return event
