"""Backlogs: what a slow reader lost is counted at its place, and any number of readers is woken."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.api.streams import feeds as event_feeds
from gossipgroups.api.streams.feeds import Feeds, Reader
from gossipgroups.api.streams.in_trio import Backlog
from gossipgroups.api.streams.queue import EventQueue
from gossipgroups.events import AddressUnreachable, Event, EventsLost, GroupCreated, GroupEvent
from gossipgroups.protocol.ids import NodeId
from tests.support.nodes import an_address
from tests.support.waiting import LIMIT

ONE, TWO, THREE = (GroupCreated(name, True) for name in ("one", "two", "three"))


async def test_a_loss_that_is_put_is_counted_and_takes_no_place() -> None:
    backlog = Backlog(2)
    for _ in range(3):
        assert not backlog.put(EventsLost(9)), "a loss is not kept as an event, and an empty backlog bears it"
        assert await backlog.get() == EventsLost(9)
    assert backlog.put(ONE)
    assert backlog.put(TWO)
    assert not backlog.put(EventsLost(4))
    assert not backlog.put(THREE)
    assert not backlog.put(EventsLost(2))
    assert [await backlog.get() for _ in range(3)] == [ONE, TWO, EventsLost(7)]


async def test_two_readers_share_what_comes_and_both_end() -> None:
    backlog = Backlog(8)
    taken: list[Event] = []

    async def read() -> None:
        while (event := await backlog.get()) is not None:
            taken.append(event)

    with trio.fail_after(LIMIT):
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(read)
            await trio.testing.wait_all_tasks_blocked()
            for event in (ONE, TWO):
                backlog.put(event)
            await trio.testing.wait_all_tasks_blocked()
            backlog.close(drop=False)
    assert taken == [ONE, TWO]


class Plain:
    """A stream as one would write it first: it has a queue of its own, and gets each event at once."""

    def __init__(self, group: str | None, since: int, limit: int) -> None:
        self.group, self.since, self.queue = group, since, EventQueue(limit)

    def add(self, event: Event, number: int) -> None:
        of_group = isinstance(event, GroupEvent) and event.group_id == self.group
        if isinstance(event, EventsLost) or (number >= self.since and (self.group is None or of_group)):
            self.queue.put(event)


events = st.one_of(
    st.builds(GroupCreated, st.sampled_from("gh"), st.booleans()),
    st.builds(
        AddressUnreachable,
        st.just(NodeId(bytes(8))),
        st.just("a"),
        st.builds(an_address, st.integers(1, 9)),
    ),
    st.builds(EventsLost, st.integers(1, 3)),
)
steps = st.one_of(
    events,
    st.tuples(st.just("open"), st.sampled_from([None, "g", "h"]), st.integers(0, 2), st.integers(1, 4)),
    st.tuples(st.just("read"), st.integers(0, 9)),
    st.tuples(st.just("close"), st.integers(0, 9)),
)


@given(st.lists(steps, max_size=40))
def test_readers_of_one_feed_get_what_each_would_get_alone(steps: list[Event | tuple[Any, ...]]) -> None:
    feeds, number = Feeds(), 0
    readers: list[tuple[Reader, Plain]] = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(event_feeds, "MOST_SHARED", 5)
        for step in steps:
            match step:
                case Event():
                    feeds.add(step, number)
                    for reader, plain in readers:
                        if not reader.is_closed:
                            plain.add(step, number)
                    number += not isinstance(step, EventsLost)
                case ("open", group, ahead, limit):
                    since = number + ahead  # events may still be on their way when a stream is opened
                    readers.append((Reader(feeds, group, since, limit), Plain(group, since, limit)))
                case ("read", which) if readers:
                    reader, plain = readers[which % len(readers)]
                    assert reader.take() == (plain.queue.take() if plain.queue else None)
                case ("close", which) if readers:
                    readers[which % len(readers)][0].close()
    for reader, plain in readers:
        while (event := reader.take()) is not None:
            assert event == plain.queue.take()
        assert not plain.queue
    feeds.close()
    assert not feeds._feeds, "nothing is kept for streams that have ended"


def test_what_streams_have_in_common_is_bounded() -> None:
    feeds = Feeds()
    reader = Reader(feeds, None, 0, 10)
    for number in range(3 * event_feeds.MOST_SHARED):
        feeds.add(ONE, number)
        assert len(feeds.feed(None).events) < event_feeds.MOST_SHARED
    assert [reader.take() for _ in range(11)] == [ONE] * 10 + [EventsLost(3 * event_feeds.MOST_SHARED - 10)]


@pytest.mark.parametrize("group", [None, "other"])
def test_an_event_costs_the_same_however_many_streams_are_open(
    group: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    touched: list[Reader] = []

    def touch(reader: Reader) -> None:
        touched.append(reader)

    for name in ("take_over", "wake"):
        monkeypatch.setattr(Reader, name, touch)
    feeds = Feeds()
    readers = [Reader(feeds, group, 0, 10) for _ in range(100)]
    feeds.add(ONE, 0)
    assert touched == []
    readers[7].wake_by(list)
    feeds.add(ONE, 1)
    assert touched == ([readers[7]] if group is None else []), "only who waits for it is woken"
