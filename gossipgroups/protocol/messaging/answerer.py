"""Passes each request to the application at most once, and repeats its reply for retransmissions.

Requests are tracked in a slot table, as in NFSv4.1 sessions (RFC 8881, section 2.10.6). A sender reuses a
slot only after its previous request has ended, so a request is new if its number is its slot's highest yet.
"""

from collections import OrderedDict, deque
from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from gossipgroups.protocol.ids import NodeId, Peer, decode_name
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.wire.messages import (
    ANSWERED,
    ERROR,
    EXPIRED,
    MAX_MESSAGE,
    OUTCOMES,
    READY,
    SLOTS,
    SMALL_REPLY,
    WORKING,
    Answer,
    Ask,
)

ACK_DELAY = 0.005
"""Seconds after which a request without a reply is acknowledged, so that its sender can send others."""
MAX_CACHED_REPLIES = 4096
"""Limit for all senders together. The oldest reply is evicted first."""
MAX_DEPARTED_SENDERS = 4096
"""Number of senders that are remembered although they are not live, because a dead node may return."""


@dataclass(slots=True, eq=False)
class Incoming:
    """A request for the application. `expires_at` is roughly when its sender stops waiting."""

    sender: str
    group: str
    topic: str
    value: bytes
    expires_at: float
    peer: Peer
    answer: Answer
    is_unfetched: bool = False
    """Whether its sender has been told to fetch the answer, and has not done so yet."""


class Answerer:
    """The requests that one node has received. The caller must `reply` once to each item of `incoming`."""

    def __init__(self, state: State, stats: Stats, transmit: Callable[[Peer, Answer], None]) -> None:
        self.incoming: list[Incoming] = []
        self.last_asked_at: float = -inf
        """When the latest request or poll of a live node arrived."""
        self._state = state
        self._stats = stats
        self._transmit = transmit
        self._highest: OrderedDict[NodeId, list[int]] = OrderedDict()
        """For each sender, the highest number in each slot. It outlasts the cached replies."""
        self._cache: OrderedDict[tuple[NodeId, int], Incoming] = OrderedDict()
        self._unacknowledged: deque[tuple[float, Incoming]] = deque()

    def on_ask(self, peer: Peer, ask: Ask, now: float) -> None:
        """Handle a request from a validated address. It is ignored unless its sender is live."""
        sender, key = peer.node_id, (peer.node_id, ask.slot)
        if sender not in self._state.live:
            return
        if sender != self._state.me:
            self.last_asked_at = now
        highest = self._highest.get(sender)
        is_fetch = not ask.group
        if is_fetch or ask.number <= (0 if highest is None else highest[ask.slot]):
            cached = self._cache.get(key)
            if cached is not None and cached.answer.number == ask.number:
                cached.peer = peer
                cached.is_unfetched &= not is_fetch
                self._transmit(peer, cached.answer if is_fetch else self._unasked_answer(cached))
            else:
                self._transmit(peer, Answer(ask.number, ask.slot, EXPIRED, b""))
            return
        self._remember(sender, ask)
        names = self._state.replica.nodes[sender].name, decode_name(ask.group), decode_name(ask.topic)
        working = Answer(ask.number, ask.slot, WORKING, b"")
        request = self._cache[key] = Incoming(*names, ask.value, now + ask.timeout / 1000, peer, working)
        self._cache.move_to_end(key)
        if len(self._cache) > MAX_CACHED_REPLIES:
            self._cache.popitem(last=False)
        self.incoming.append(request)
        self._unacknowledged.append((now + ACK_DELAY, request))

    def _remember(self, sender: NodeId, ask: Ask) -> None:
        if sender not in self._highest:
            self._highest[sender] = [0] * SLOTS
        self._highest[sender][ask.slot] = ask.number
        self._highest.move_to_end(sender)
        if len(self._highest) > len(self._state.live) + MAX_DEPARTED_SENDERS:
            del self._highest[next(node_id for node_id in self._highest if node_id not in self._state.live)]

    def reply(self, request: Incoming, status: int, value: bytes) -> None:
        """Send and cache the result of a request."""
        request.answer = Answer(request.answer.number, request.answer.slot, status, value)
        self._stats.answers[OUTCOMES[status]] += 1
        unasked = self._unasked_answer(request)
        request.is_unfetched = unasked.status == READY
        self._transmit(request.peer, unasked)

    def unfetched_until(self) -> float:
        """Return until when a live node may still want to fetch a reply."""
        unfetched = (request for request in self._cache.values() if request.is_unfetched)
        awaited = (request for request in unfetched if request.peer.node_id in self._state.live)
        return max((request.expires_at for request in awaited), default=-inf)

    def _unasked_answer(self, request: Incoming) -> Answer:
        """Return the answer itself, or `READY` if its sender must fetch it. See `asker.py`."""
        answer, sender = request.answer, request.peer.node_id
        # Senders use the lowest free slots, so replies of one size together stay within `MAX_MESSAGE`.
        allowance = max(MAX_MESSAGE // (answer.slot + 1), SMALL_REPLY)
        if len(answer.value) <= allowance or sender == self._state.me:
            return answer
        if answer.status not in (ANSWERED, ERROR):  # a refusal is short, and lets its sender try another node
            return answer
        if self._cache.get((sender, answer.slot)) is request:
            return Answer(answer.number, answer.slot, READY, len(answer.value).to_bytes(2))
        return answer

    def step(self, now: float) -> float:
        """Acknowledge slow requests, and return the next deadline."""
        while self._unacknowledged:
            due, request = self._unacknowledged[0]
            if request.answer.status == WORKING:
                if due > now:
                    return due
                self._transmit(request.peer, request.answer)
            self._unacknowledged.popleft()
        return inf
