"""The requests to one node: which of them gets a slot, and which is sent next.

A request waits in the queue of its topic, and gets its number and slot when it is first sent.

**Slots.** A request stays open until it has an outcome. A node has 64 slots for open requests to each
recipient, and reserves the last eight, so that one slow handler, shard or shard key cannot take them all. The
only recipient of a call counts as its key, if it is a hosted member.

    open requests    a further request is sent
    up to 55         always
    56 or 57         if its topic, its shard or its key has no open request
    58 or 59         if its topic or its shard has none
    60 to 63         if its topic has none

The other requests wait, in one queue for each topic, shard and recipient.

**Late requests.** A request is *late* if the handler's latest replies took longer than it has left. It is
refused as busy, because its caller could not tell after a timeout whether the handler has run.

One stall, such as a cold start or an outage, delays all open requests at once, and says nothing about the
next. Replies that were much slower than expected therefore get nothing refused. The late requests wait
instead, while *trials* measure the handler afresh: the queue's newest requests, or only one if they are late
too.

**Overload.** A queue takes a burst whole, such as a call to thousands of hosted members, or the backlog of a
stall. Under lasting overload, however, a long queue would make every request late. Once one has run out of
time in a queue, that queue is therefore full while it has `MAX_UNSENT` requests and the oldest has waited for
`BURST_SHARE` of a new request's timeout. A full queue refuses that request as busy, unless it is for a key
that is not in the queue yet.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Hashable, Iterator
from dataclasses import dataclass, field
from itertools import filterfalse
from math import inf
from typing import NamedTuple

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.messaging.congestion import Path, Window
from gossipgroups.protocol.wire.messages import SLOTS

SHARED_SLOTS = SLOTS - 8
"""The others are for requests of a kind that holds none, so that a slow handler does not block the rest."""
KEPT_FREE = (0, 4, 6)
"""The slots that such a request must leave free if its topic, only its shard, or only its key holds none."""
MAX_UNSENT, BURST_SHARE = 256, 0.1
"""When a queue is full. It then still takes requests for new keys, until it has twice as many keys."""
MAX_BURST = 16_384
"""The requests that a queue takes at most."""
TIMED_REPLIES = 8
"""The number of a handler's latest replies from which the time of its next one is estimated."""
MARGIN = 1.1
"""The time that a request must have left, in expected durations. More would refuse a burst that just fits."""
SURPRISE = 1.25
"""A reply that takes more than this many expected durations may be due to a stall."""


@dataclass(slots=True, eq=False)
class MemberAsk:
    """The part of a call that goes to one member. `due` is when to send it, or to ask for its reply."""

    call: GroupAsk
    member: str
    link: Link
    started_at: float
    due: float
    number: int = 0
    slot: int = 0
    first_sent_at: float | None = None
    """Forgotten after a stall of this node, which would otherwise make the handler look slow."""
    expected_duration: float = 0.0
    """The estimate for its handler when it was first sent."""
    is_trial: bool = False
    """Whether late requests were waiting for a new estimate when it was first sent."""
    reply_size: int = 0
    """The size of its reply, once the recipient holds that ready to be fetched."""
    is_lost: bool = False
    """Whether its latest `Ask` has timed out. The answer to that may still arrive."""

    @property
    def is_sent(self) -> bool:
        """Whether it has a number and a slot."""
        return self.number > 0


class Duration(NamedTuple):
    """The time from a request's first transmission until its reply."""

    seconds: float
    is_surprise: bool = False


class Queue:
    """The unsent requests of one topic and shard to one node."""

    __slots__ = ("is_overloaded", "keys", "positions")

    def __init__(self) -> None:
        self.positions: OrderedDict[MemberAsk, int] = OrderedDict()
        """The requests, oldest first, each with its position among the requests of all queues."""
        self.keys: Counter[Hashable] = Counter()
        self.is_overloaded = False
        """Whether a request has run out of time here."""

    @property
    def oldest(self) -> MemberAsk:
        """The request that has waited longest."""
        return next(iter(self.positions))

    @property
    def newest(self) -> MemberAsk:
        """The request that was added last."""
        return next(reversed(self.positions))

    def has_room(self, call: GroupAsk, now: float) -> bool:
        """Return whether a request of this call may wait here."""
        if len(self.positions) < MAX_UNSENT:
            return True
        is_recent = now - self.oldest.started_at <= BURST_SHARE * (call.expires_at - now)
        is_burst = is_recent or not self.is_overloaded
        is_new_key = call.key not in self.keys and len(self.keys) < 2 * MAX_UNSENT
        return is_new_key or (is_burst and len(self.positions) < MAX_BURST)

    def add(self, request: MemberAsk, position: int) -> None:
        """Append a request."""
        self.positions[request] = position
        self.keys[request.call.key] += 1

    def remove(self, request: MemberAsk) -> None:
        """Remove a request."""
        del self.positions[request]
        self.keys[request.call.key] -= 1
        if not self.keys[request.call.key]:
            del self.keys[request.call.key]


class Transmission(NamedTuple):
    """An unanswered `Ask`, which takes `cost` bytes of a window."""

    window: Window
    cost: int
    sent_at: float
    is_first: bool = False
    is_retransmission: bool = False


@dataclass(slots=True, eq=False)
class Link:
    """The requests to one node. It exists while it has any, or an `Ask` in flight."""

    node_id: NodeId
    timeout: float
    path: Path
    requests: dict[int, MemberAsk] = field(default_factory=dict)
    """Those that have been sent, by slot."""
    queues: dict[Hashable, Queue] = field(default_factory=dict)
    """The others by `GroupAsk.queue`. The last to send is last."""
    unsent: int = 0
    """The number of requests in all queues."""
    turns: dict[Hashable, int] = field(default_factory=dict)
    """The number of each handler's latest request."""
    is_awaited: bool = False
    """Whether its node was declared dead, but may return. Only the requests that were sent are repeated."""
    closes_at: float = inf
    """When to stop polling a node that has left the cluster."""
    due: float = inf
    in_flight: dict[int, Transmission] = field(default_factory=dict)
    """By the number of the `Ask`, oldest first."""
    sent_at: float = 0.0
    """The time of the latest transmission."""
    retries: int = 0
    """Retransmission timeouts since the last answer."""
    round_trip: float = 0.0
    durations: dict[Hashable, deque[Duration]] = field(default_factory=dict)
    """For each handler, those of its latest answered requests."""
    has_unlisted_key: bool = False
    """Whether it has answered the last `Ask` although its register says that it is cut off."""

    @property
    def oldest_sent_at(self) -> float:
        """When the oldest `Ask` in flight was sent, or infinity."""
        return next(iter(self.in_flight.values())).sent_at if self.in_flight else inf

    def record_duration(self, request: MemberAsk, seconds: float) -> None:
        """Note how long a request took from its first transmission until its reply."""
        handler = request.call.handler
        durations = self.durations.setdefault(handler, deque(maxlen=TIMED_REPLIES))
        if request.is_trial and self.estimate(handler).is_surprise:
            durations.clear()
        durations.append(Duration(seconds, is_surprise=seconds > SURPRISE * request.expected_duration))

    def estimate(self, handler: Hashable) -> Duration:
        """Return the upper quartile of a handler's latest durations, or the round trip if it has none.

        The latest or the longest would let one slow reply get a whole queue refused. With the median, half
        of the requests to an overloaded handler would be sent too late.
        """
        durations = sorted(self.durations.get(handler) or [Duration(self.round_trip)])
        return durations[(len(durations) - 1) * 3 // 4]

    def is_too_late(self, request: MemberAsk, now: float) -> bool:
        """Return whether an unsent request must be refused, because its reply would not arrive in time."""
        if request.call.expires_at - now < self.round_trip:
            return True
        return self._is_late(request, now) and not self.estimate(request.call.handler).is_surprise

    def _is_late(self, request: MemberAsk, now: float) -> bool:
        time_left = request.call.expires_at - now - self.round_trip
        if time_left >= now - request.started_at:  # a new request is always sent, and updates the estimate
            return False
        return time_left < MARGIN * self.estimate(request.call.handler).seconds

    def _needs_trial(self, queue: Queue, now: float) -> bool:
        oldest = queue.oldest
        return self._is_late(oldest, now) and self.estimate(oldest.call.handler).is_surprise

    def _waits_for_trial(self, queue: Queue, now: float) -> bool:
        if not (self._needs_trial(queue, now) and self._is_late(queue.newest, now)):
            return False
        handler = queue.oldest.call.handler
        return any(request.is_trial and request.call.handler == handler for request in self.requests.values())

    def has_room(self, window: Window, cost: int) -> bool:
        """Return whether a further `Ask` may be sent."""
        if not self.in_flight:
            return True
        if self.retries:
            return False
        # Every `Ask` draws an answer, so none may join a fetch that exceeds its window by itself.
        return window.has_room(cost) and self.path.replies.has_room(0)

    def mark_all_lost(self) -> None:
        """Free the windows, and make the requests in flight due again, before any new request."""
        for request in self.requests.values():
            if request.number in self.in_flight:
                request.due, request.is_lost = -inf, True
        for transmission in self.in_flight.values():
            transmission.window.release(transmission.cost)
        self.in_flight.clear()

    def unsent_requests(self) -> list[MemberAsk]:
        """Return the requests of all queues."""
        return [request for queue in self.queues.values() for request in queue.positions]

    def due_requests(self, now: float) -> Iterator[MemberAsk]:
        """Yield the requests to send, poll or fetch. Send or end each before taking the next."""
        due = [request for request in self.requests.values() if request.due <= now]
        polls = deque(sorted(due, key=lambda request: request.due))
        while True:
            new = None if self.is_awaited else self._next_unsent(now)
            if polls and (new is None or polls[0].due <= new.due):
                yield polls.popleft()
            elif new is not None:
                yield new
            else:
                return

    def _next_unsent(self, now: float) -> MemberAsk | None:
        """Return the unsent request that gets the next slot."""
        queues = [queue for queue in self.queues.values() if not self._waits_for_trial(queue, now)]
        if not queues:
            return None
        # First come, first served. Behind a long queue that would take too long, so the topics take turns,
        # as do the shards of each.
        if self.unsent <= SLOTS:
            queues.sort(key=lambda queue: queue.positions[queue.oldest])
        else:
            queues.sort(key=lambda queue: self.turns.get(queue.oldest.call.handler, 0))
        if len(self.requests) < SHARED_SLOTS:
            return queues[0].newest if self._needs_trial(queues[0], now) else queues[0].oldest
        return self._first_without_slot(queues)

    def _first_without_slot(self, queues: list[Queue]) -> MemberAsk | None:
        """Return the first request that may take one of the reserved slots."""
        depth = sum(SLOTS - len(self.requests) > kept for kept in KEPT_FREE)
        holders = {request.call.path[:depth] for request in self.requests.values()}
        for queue in queues:
            handler, shard, _ = queue.oldest.call.path
            keys = queue.keys if depth == len(KEPT_FREE) else [queue.oldest.call.key]
            for key in keys:
                if (handler, shard, key)[:depth] not in holders:
                    return next(request for request in queue.positions if request.call.key == key)
        return None

    def enqueue(self, request: MemberAsk, position: int) -> bool:
        """Add an unsent request. Returns false if its queue is full."""
        queue = self.queues.get(request.call.queue)
        if queue is None:
            queue = self.queues[request.call.queue] = Queue()
        elif not queue.has_room(request.call, request.started_at):
            return False
        queue.add(request, position)
        self.unsent += 1
        return True

    def give_slot(self, request: MemberAsk, number: int, now: float) -> None:
        """Move a request from its queue into the lowest free slot."""
        call = request.call
        queue = self.queues[call.queue] = self.queues.pop(call.queue)  # it has had its turn
        request.first_sent_at = now
        request.expected_duration = self.estimate(call.handler).seconds
        request.is_trial = self._needs_trial(queue, now)
        self.dequeue(request)
        request.number = self.turns[call.handler] = number
        request.slot = next(filterfalse(self.requests.__contains__, range(SLOTS)))
        self.requests[request.slot] = request

    def dequeue(self, request: MemberAsk, *, is_out_of_time: bool = False) -> None:
        """Remove an unsent request."""
        queue = self.queues[request.call.queue]
        queue.is_overloaded |= is_out_of_time
        queue.remove(request)
        self.unsent -= 1
        if not queue.positions:
            del self.queues[request.call.queue]
