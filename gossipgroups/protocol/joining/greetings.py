"""Queues greetings, and avoids those that would fetch a second copy of the state.

A greeting is a ping that names its receiver, and echoes that peer's cookie if it has just sent one. Until
this node has joined, each also requests the state. On a slow link, the copies would queue behind each other,
and their duplicates would look like the end of the download.

A starting node greets `MAX_ASKED_SEEDS` at a time, as many more at each retry, and all if one is joining
itself. A reply counts as *arriving* after the greeting and after each of its datagrams, for
`Config.join_retry` or twice the cookie's round trip, whichever is longer. Meanwhile the node does not retry,
starts no repair, echoes no unsolicited cookie, and answers only the `Buckets` of greetings. A `Repair` that
fills less than half a datagram does not extend that time, because it ends a reply or belongs to none.
"""

from collections.abc import Collection
from math import inf
from typing import NamedTuple

from gossipgroups.config import Config
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId, Peer
from gossipgroups.protocol.joining.phases import StartPhase
from gossipgroups.protocol.joining.pings import OutstandingPings
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.messages import NO_COOKIE

MAX_ASKED_SEEDS = 2
"""Seeds that a starting node asks for the state at once. Each sends a copy, but one may be new and empty."""
COOKIE_ECHO_RATE = 200.0
"""Rate limit, per second, on echoing unsolicited cookies to live nodes."""


class Echo(NamedTuple):
    """A peer, and the cookie with which to greet it."""

    peer: Peer
    cookie: bytes


class Greetings:
    """One node's greetings. Times are in seconds on the node's clock."""

    def __init__(self, start: StartPhase, pings: OutstandingPings, config: Config) -> None:
        self._start = start
        self._pings = pings
        self._config = config
        self.queued: list[Peer] = []
        """The peers to ping without a cookie at the end of this turn."""
        self._echoes: dict[Peer, bytes] = {}
        """The cookies to echo at the end of this turn."""
        self._spare: dict[Peer, bytes] = {}
        """The cookies of the seeds beyond `MAX_ASKED_SEEDS`, in case the others cannot supply the state."""
        self._latest: dict[Address, Echo] = {}
        """The latest cookie from each seed during the join."""
        self._echo_limit = TokenBucket(COOKIE_ECHO_RATE, COOKIE_ECHO_RATE)
        self._round_at = -inf
        """When the seeds were last pinged."""
        self.round_trip: float = 0.0
        """The time that the latest echoed cookie took to arrive."""
        self.reply_until: float = -inf
        """Until when a reply is probably on its way."""

    @property
    def is_due(self) -> bool:
        """Whether `take_due` has anything to return."""
        return bool(self.queued or self._echoes)

    def take_due(self) -> dict[Peer, bytes]:
        """Remove and return the peers to ping now, each with its cookie or `NO_COOKIE`."""
        due = {**dict.fromkeys(self.queued, NO_COOKIE), **self._echoes}
        self.queued, self._echoes = [], {}
        return due

    def begin_round(self, now: float) -> None:
        """Record that the seeds are being pinged again."""
        self._round_at = now
        if self._start.is_starting:  # take turns, because the nearest seeds may be the faulty ones
            self.use_spare_cookies(MAX_ASKED_SEEDS)

    def use_spare_cookies(self, count: int | None = None) -> None:
        """Greet the seeds that have waited longest, by default all."""
        for peer in list(self._spare)[:count]:
            self._echoes[peer] = self._spare.pop(peer)

    def on_cookie(self, echo: Echo, pinged_at: float, now: float, *, is_seed: bool) -> bool:
        """Handle a cookie that answers a ping, and return whether it is echoed in this turn."""
        asked = self._asked_in_this_round() if self._start.is_starting else set()
        if echo.peer in asked:
            return False  # the answer to a retry
        if is_seed and not self._start.has_joined:
            self._latest[echo.peer.address] = echo
        if len(asked) >= MAX_ASKED_SEEDS:
            self._spare[echo.peer] = echo.cookie
            return False
        self._echoes[echo.peer] = echo.cookie
        # A peer that was paused answers its oldest pings too, which says nothing about the link.
        self.round_trip = min(now - pinged_at, self._config.seed_interval / 2)
        self.expect_reply(now)
        return True

    def on_unsolicited_cookie(self, echo: Echo, now: float) -> None:
        """Handle the cookie of a live node that has not validated this node's address."""
        if not self.is_receiving(now) and self._echo_limit.spend(1, now):
            self._echoes[echo.peer] = echo.cookie

    def expect_reply(self, now: float) -> None:
        """Record that a request is being sent, or that part of its reply has arrived."""
        self.reply_until = now + max(self._config.join_retry, 2 * self.round_trip)

    def is_receiving(self, now: float) -> bool:
        """Return whether the state is arriving, so that a retry or another repair would only duplicate it."""
        return now < self.reply_until and not self._start.has_joined

    def may_be_replying(self, node_id: NodeId) -> bool:
        """Return whether a node has an unanswered ping, or is a seed that has sent a cookie."""
        if any(ping.peer.node_id == node_id for ping in self._pings.unanswered):
            return True
        return any(echo.peer.node_id == node_id for echo in self._latest.values())

    def abandon_others(self) -> None:
        """Drop the outstanding pings and this turn's cookies, so that only the queued peers are asked."""
        self._pings.clear()
        self._echoes = {}

    def greet_seeds_again(self) -> None:
        """Echo the latest cookie of every seed."""
        for echo in self._latest.values():
            self._echoes[echo.peer] = echo.cookie

    def keep_seeds(self, seeds: Collection[Address]) -> None:
        """Forget the latest cookies of all other addresses."""
        self._latest = {seed: echo for seed, echo in self._latest.items() if seed in seeds}

    def _asked_in_this_round(self) -> set[Peer]:
        """Return the nodes whose state this round has requested, or is about to."""
        pinged = (ping.peer for ping in self._pings.unanswered if ping.sent_at >= self._round_at)
        return {*self._echoes, *(peer for peer in pinged if peer.node_id != WILDCARD_ID)}
