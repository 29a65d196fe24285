"""Sends requests, retransmits them, and gives each recipient of a call exactly one outcome.

Flow control is stop-and-wait: one `Ask` is in flight to each node. Only its answer or a retransmission
timeout permits the next, never the end of a call, or callers with short timeouts would flood a slow link.
Requests therefore first reach a node in the order of their numbers, which `answerer.py` relies on.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from heapq import heappop, heappush
from math import inf

from gossipgroups.errors import GroupNotCreated
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.ids import NodeId, Peer, encode_name
from gossipgroups.protocol.state import State
from gossipgroups.protocol.stats import Stats
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.messages import ANSWERED, OUTCOMES, SLOTS, WORKING, Answer, Ask, Cookie, Proof

ASK_RATE, ASK_BURST = 1000.0, 32.0
"""Rate limit on the `Ask` sections that a node sends, including retransmissions."""


@dataclass(slots=True, eq=False)
class Call:
    """One call of `ask`. It is finished when `pending` is empty. Values are encoded."""

    group: str
    topic: str
    value: bytes
    expires_at: float
    values: dict[str, bytes] = field(default_factory=dict)
    failed: dict[str, str] = field(default_factory=dict)
    pending: dict[str, Request] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Request:
    """The part of a call that goes to one member. `due` is when to send it, or to poll for its reply."""

    call: Call
    member: str
    link: Link
    number: int
    slot: int
    started_at: float
    due: float
    is_sent: bool = False


@dataclass(slots=True, eq=False)
class Link:
    """The requests to one node, by slot. It exists while it has any, or an `Ask` in flight."""

    node_id: NodeId
    timeout: float
    requests: dict[int, Request] = field(default_factory=dict)
    due: float = inf
    in_flight: int = 0
    """The number of the unanswered `Ask`, or 0."""
    sent_at: float = 0.0
    retries: int = 0
    """Retransmission timeouts since the last answer."""
    round_trip: float = 0.0


class Asker:
    """One node's open calls. `min_timeout` returns the ack timeout, which follows the cluster's RTT."""

    def __init__(
        self,
        state: State,
        stats: Stats,
        transmit: Callable[[Peer, Ask | Proof], None],
        min_timeout: Callable[[], float],
        max_timeout: float,
    ) -> None:
        self.finished: list[Call] = []
        self._state = state
        self._stats = stats
        self._transmit = transmit
        self._min_timeout = min_timeout
        self._max_timeout = max_timeout
        self._number = 0
        self._calls: dict[str, dict[Call, None]] = {}
        """Open calls by group."""
        self._digests: dict[str, int | None] = {}
        """The digest of each of those groups when its recipients were last checked."""
        self._expires_at = inf
        """A lower bound of the calls' expiry times."""
        self._links: dict[NodeId, Link] = {}
        self._timers: list[tuple[float, NodeId]] = []
        """A heap of `Link.due`. Outdated entries are skipped."""
        self._rate_limit = TokenBucket(ASK_RATE, ASK_BURST)

    def start(self, call: Call, to: Iterable[str] | None, now: float) -> None:
        """Address a call to members of its group, by default all. Raises `GroupNotCreated`."""
        if not exists(epoch_of(self._state.replica, call.group)):
            raise GroupNotCreated(call.group)
        for member in dict.fromkeys(self._state.views[call.group] if to is None else to):
            if (refusal := self._add_request(call, member, now)) is not None:
                call.failed[member] = refusal
                self._stats.asks[refusal] += 1
        if call.pending:
            self._calls.setdefault(call.group, {})[call] = None
            if self._digests.get(call.group) != self._state.views.digests[call.group]:
                self._digests[call.group] = None
            self._expires_at = min(self._expires_at, call.expires_at)
        else:
            self.finished.append(call)

    def _add_request(self, call: Call, member: str, now: float) -> str | None:
        """Queue the request to one member, or return the reason why it cannot be sent."""
        presence = self._state.views[call.group].get(member)
        if presence is None:
            return "gone"
        if not self._state.replica.nodes[presence.node_id].answers_asks:
            return "unsupported"
        link = self._links.get(presence.node_id)
        if link is None:
            link = self._links[presence.node_id] = Link(presence.node_id, self._min_timeout())
        if len(link.requests) == SLOTS:
            return "busy"
        slot = next(slot for slot in range(SLOTS) if slot not in link.requests)
        self._number += 1
        link.requests[slot] = call.pending[member] = Request(call, member, link, self._number, slot, now, now)
        if not link.in_flight and link.due > now:  # a link that is already due keeps its turn
            self._schedule(link, now)
        return None

    def on_answer(self, sender: NodeId, answer: Answer, now: float) -> None:
        """Handle an answer, which may be late or a duplicate."""
        link = self._links.get(sender)
        if link is None:
            return
        if link.in_flight and answer.number == link.in_flight:
            # The RTT of a retransmission is ambiguous (Karn), and one beyond the timeout is our own stall.
            if not link.retries and now - link.sent_at <= link.timeout:
                link.round_trip = now - link.sent_at
                link.timeout = min(max(self._min_timeout(), 3 * link.round_trip), self._max_timeout)
            link.in_flight = link.retries = 0
            self._schedule(link, now)
        request = link.requests.get(answer.slot)
        if request is None or request.number != answer.number:
            return
        if answer.status == WORKING:
            # The reply is sent once, so poll for it in case it is lost.
            request.due = now + min(max(link.timeout, now - request.started_at), self._max_timeout)
        else:
            self._end(request, OUTCOMES[answer.status], answer.value)

    def on_cookie(self, peer: Peer, cookie: Cookie, now: float) -> None:
        """Retransmit without waiting, because the recipient ignored the `Ask` to validate our address."""
        link = self._links.get(peer.node_id)
        if link is not None and link.in_flight and not link.retries:
            self._transmit(peer, Proof(cookie.cookie))  # in the same datagram, so that it cannot be overtaken
            self._schedule(link, now)

    def step(self, now: float) -> float:
        """End the requests that have failed, send those that are due, and return the next deadline."""
        for group in list(self._calls):
            self._end_departed(group)
        if now >= self._expires_at:
            self._end_expired(now)
        while self._timers:
            due, node_id = self._timers[0]
            link = self._links.get(node_id)
            if link is None or link.due != due:
                heappop(self._timers)
            elif (ready_at := max(due, self._rate_limit.ready_at(1, now))) > now:
                return min(ready_at, self._expires_at)
            else:
                heappop(self._timers)
                self._send_next(link, now)
        return self._expires_at

    def _end_departed(self, group: str) -> None:
        digest, view = self._state.views.digests.get(group, 0), self._state.views[group]
        if digest != self._digests[group]:
            self._digests[group] = digest
            for request in [request for call in self._calls[group] for request in call.pending.values()]:
                presence = view.get(request.member)
                if presence is None or presence.node_id != request.link.node_id:
                    self._end(request, "gone")

    def _end_expired(self, now: float) -> None:
        calls = [call for calls in self._calls.values() for call in calls]
        self._expires_at = min((call.expires_at for call in calls if call.expires_at > now), default=inf)
        for call in calls:
            if call.expires_at <= now:
                for request in list(call.pending.values()):
                    self._end(request, "timeout" if request.is_sent or request.link.retries else "busy")

    def _send_next(self, link: Link, now: float) -> None:
        if link.in_flight:
            link.in_flight, link.retries = 0, link.retries + 1
            link.timeout = min(2 * link.timeout, self._max_timeout)
        request = min(link.requests.values(), key=lambda request: request.due, default=None)
        if request is None:
            del self._links[link.node_id]
            return
        call = request.call
        if request.due > now:
            self._schedule(link, request.due)
        elif not request.is_sent and not link.retries and call.expires_at - now < link.round_trip:
            # Under overload, every request would otherwise be sent just too late for its reply.
            self._end(request, "busy")
            self._schedule(link, now)
        else:
            self._rate_limit.spend(1, now)
            self._stats.ask_retries += request.is_sent
            request.is_sent, link.in_flight, link.sent_at = True, request.number, now
            self._schedule(link, now + link.timeout)
            names = encode_name(call.group), encode_name(call.topic)
            remaining = min(int(1000 * (call.expires_at - now)), 2**32 - 1)
            peer = self._state.replica.nodes[link.node_id].peer
            self._transmit(peer, Ask(request.number, request.slot, remaining, *names, call.value))

    def _schedule(self, link: Link, due: float) -> None:
        link.due = due
        heappush(self._timers, (due, link.node_id))

    def _end(self, request: Request, outcome: str, value: bytes = b"") -> None:
        call = request.call
        del call.pending[request.member], request.link.requests[request.slot]
        if outcome == OUTCOMES[ANSWERED]:
            call.values[request.member] = value
        else:
            call.failed[request.member] = outcome
        self._stats.asks[outcome] += 1
        if not call.pending:
            self.finished.append(call)
            del self._calls[call.group][call]
            if not self._calls[call.group]:
                del self._calls[call.group], self._digests[call.group]
