"""Gives the same events to many streams, at the cost of one.

Events are added to a *feed*: one for the streams of all events, and one for each group that has streams of
its own. A stream takes over what is new when it is read. With thousands of open streams, to give each of them
each event at once would take longer than the change that the event is about.

Whoever uses this from several threads must lock it.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable

from gossipgroups.api.streams.queue import EventQueue
from gossipgroups.events import Event, EventsLost, GroupEvent

MOST_SHARED = 1_024
"""Events in a feed. If there are more, all its streams take them over, also those that nobody reads."""

Wake = Callable[[], object]


class Feed:
    """Events that some of its readers have not taken over yet."""

    __slots__ = ("events", "numbers", "readers", "waiting")

    def __init__(self) -> None:
        self.events: list[Event] = []
        self.numbers: list[int] = []
        """The sequence numbers of the events, in ascending order."""
        self.readers: dict[Reader, None] = {}
        self.waiting: dict[Reader, None] = {}
        """The readers that are to be woken by the next event."""

    def add(self, event: Event, number: int) -> None:
        """Add an event, and wake those that wait for one."""
        if isinstance(event, EventsLost):
            self._hand_over()
            for reader in self.readers:
                reader.queue.put(event)
        else:
            self.events.append(event)
            self.numbers.append(number)
            if len(self.events) >= MOST_SHARED:
                self._hand_over()
        for reader in list(self.waiting):
            reader.wake()

    def _hand_over(self) -> None:
        for reader in self.readers:
            reader.take_over()
            reader.taken_over = 0
        self.events.clear()
        self.numbers.clear()


class Reader:
    """The events that one stream has still to read: those of a group, or all, from a sequence number on.

    At most `limit` events wait. An `EventsLost` counts later ones in their place.
    """

    __slots__ = ("_feed", "_feeds", "_group", "_since", "_wakes", "is_closed", "queue", "taken_over")

    def __init__(self, feeds: Feeds, group: str | None, since: int, limit: int) -> None:
        self.queue: EventQueue = EventQueue(limit)
        self.is_closed: bool = False
        self._feeds = feeds
        self._group = group
        self._since = since
        self._feed = feeds.feed(group)
        self._feed.readers[self] = None
        self.taken_over: int = len(self._feed.events)
        """How many events of the feed it has taken over."""
        self._wakes: list[Wake] = []

    def take(self) -> Event | None:
        """Remove the first event, and return it. Returns `None` if no event waits."""
        self.take_over()
        return self.queue.take() if self.queue else None

    def take_over(self) -> None:
        """Take over from the feed what has come since the last time."""
        feed = self._feed
        if not self.is_closed and self.taken_over < len(feed.events):
            # Events that are older than the stream may still have been on their way when it was opened.
            first = bisect_left(feed.numbers, self._since, self.taken_over)
            self.taken_over = len(feed.events)
            self.queue.extend(feed.events[first:])

    def close(self) -> None:
        """Take no further events. Those that wait can still be read."""
        if not self.is_closed:
            self.take_over()
            self.is_closed = True
            del self._feed.readers[self]
            self._feeds.drop_unused(self._group)
        self.wake()

    def wake_by(self, wake: Wake) -> None:
        """Call a function once, when an event comes or this is closed."""
        self._wakes.append(wake)
        self._feed.waiting[self] = None

    def wake_no_more(self, wake: Wake) -> None:
        """Do not call this function any more."""
        if wake in self._wakes:
            self._wakes.remove(wake)
        if not self._wakes:
            self._feed.waiting.pop(self, None)

    def wake(self) -> None:
        """Call the functions that wait."""
        self._feed.waiting.pop(self, None)
        wakes, self._wakes = self._wakes, []
        for wake in wakes:
            wake()


class Feeds:
    """The feeds of one coordinator."""

    def __init__(self) -> None:
        self._feeds: dict[str | None, Feed] = {}

    def __bool__(self) -> bool:
        return bool(self._feeds)

    def feed(self, group: str | None) -> Feed:
        """The feed of a group, or that of all events."""
        return self._feeds.setdefault(group, Feed())

    def drop_unused(self, group: str | None) -> None:
        """Drop a feed that has no readers."""
        if not self._feeds[group].readers:
            del self._feeds[group]

    def add(self, event: Event, number: int) -> None:
        """Give an event to all readers that want it. `number` is its sequence number."""
        if isinstance(event, EventsLost):
            for feed in list(self._feeds.values()):
                feed.add(event, number)
            return
        for group in (None, event.group_id) if isinstance(event, GroupEvent) else (None,):
            if group in self._feeds:
                self._feeds[group].add(event, number)

    def close(self) -> None:
        """Close all readers."""
        for feed in list(self._feeds.values()):
            for reader in list(feed.readers):
                reader.close()
