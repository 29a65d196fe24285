"""Schedules gossip rounds and selects their targets.

A new rumour is forwarded immediately, subject to a rate limit, except to the peers that supplied this turn's
updates.

- **Group changes, failures and leaves** follow a spanning tree selected by the register's hash, so that each
  node receives about one copy. Half of the nodes send an extra copy to cover gaps in the tree.
- **Other node changes** go to a few random peers.
- **Bursts of changes** also go to random peers, because they can share one datagram.

Rumours are then retransmitted to random peers in every gossip interval, and piggybacked on all other
datagrams to live nodes.

Accusations and refutations have a separate rate limit, so that flapping nodes cannot overload the cluster.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Set
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.ids import NodeId, Peer, Random
from gossipgroups.protocol.spanning import HOPS, tree_of
from gossipgroups.protocol.state import State
from gossipgroups.protocol.swim.dissemination import Age, RumourQueue, retransmit_limit
from gossipgroups.protocol.swim.prober import Prober
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.outbox import Outbox

CHATTER_ROUNDS = 5
"""Burst limit on rounds of accusations and refutations. The sustained rate is one per gossip interval."""
FEW = 2
"""Maximum number of concurrent changes that are each sent along their own tree."""
BESIDE_TREES = 0.5
"""Probability of an extra copy to a random peer, to cover packet loss and differing live sets."""


def has_trees(nodes: int, config: Config) -> bool:
    """Return whether a cluster is too large for one round to reach every node, and so uses trees."""
    return nodes - 1 > config.fanout


class Gossip:
    """Runs one node's gossip rounds."""

    def __init__(
        self,
        state: State,
        prober: Prober,
        rumours: RumourQueue,
        outbox: Outbox,
        config: Config,
        random: Random,
        age: Age,
        now: float,
    ) -> None:
        self._me = state.me
        self._state = state
        self._prober = prober
        self._rumours = rumours
        self._outbox = outbox
        self._config = config
        self._random = random
        self._age = age
        self._news = Budget(config.news_rate, max(config.news_rate / 4, config.fanout))
        rate = config.fanout / config.gossip_interval
        self._chatter = Budget(rate, CHATTER_ROUNDS * config.fanout)
        self._news_from: set[NodeId] = set()
        self._at = now
        self.lag: float = 0.0
        """Expected queueing delay in a socket, in seconds. Set by the caller."""

    @property
    def limit(self) -> int:
        """The number of times that this node transmits each rumour."""
        return retransmit_limit(self._config.retransmit_multiplier, len(self._state.live))

    def heard_news(self, sender: NodeId) -> None:
        """Exclude the sender of an update from this turn's immediate forwarding."""
        self._news_from.add(sender)

    def send(self, now: float) -> None:
        """Queue any gossip datagrams that are due."""
        self._rumours.stop_telling(self._config.fanout)
        told = self._news_from
        if told:
            self._news_from = set()
        if not self._has_news():
            return
        self._go_along_trees(told, now)
        at_once = False
        for budget in self._budgets():
            at_once = at_once or budget.spend(self._config.fanout, now)
        if at_once or self._next_round <= now:
            self._at = now + self._config.gossip_interval
            for peer in self.draw(self._config.fanout, told if at_once else ()):
                self._outbox.open(peer)

    def deadline(self, now: float) -> float:
        """Return the time of the next round, or infinity if there are no rumours."""
        if not self._has_news():
            return inf
        due = self._next_round
        for budget in self._budgets():
            due = min(due, budget.ready_at(self._config.fanout, now))
        return due

    def fill(self, room: int) -> list[bytes]:
        """Return rumour sections to piggyback, up to `room` bytes in total."""
        return self._rumours.take(room, self.limit, self._age) if self._rumours else []

    def draw(self, count: int, but: Iterable[NodeId] = ()) -> list[Peer]:
        """Return up to `count` random live peers, at least half of them presumed healthy if possible.

        The bias lets the few survivors of a mass failure still reach each other.
        """
        without = {self._me, *but}
        chosen: list[NodeId] = []
        if doubted := self._prober.in_doubt:
            chosen = self._pick((count + 1) // 2, without | doubted)
        chosen += self._pick(count - len(chosen), without.union(chosen))
        return [self._state.replica.nodes[node_id].peer for node_id in chosen]

    def _pick(self, count: int, without: Set[NodeId]) -> list[NodeId]:
        """Sample live nodes without building a candidate list, which is slow in a large cluster."""
        live = self._state.live
        excluded = sorted(place for each in without if (place := live.place(each)) is not None)
        left = len(live) - len(excluded)
        moved: dict[int, int] = {}
        """Sparse Fisher-Yates shuffle: the last remaining index replaces each sampled one."""
        chosen = []
        for _ in range(min(count, left)):
            drawn = self._random.randrange(left)
            left -= 1
            place = moved.get(drawn, drawn)
            moved[drawn] = moved.get(left, left)
            for each in excluded:
                place += each <= place
            chosen.append(live.ids[place])
        return chosen

    def _go_along_trees(self, told: Collection[NodeId], now: float) -> None:
        """Send each new change to this node's neighbours in its tree, unless there are too many."""
        live = self._state.live
        news = self._rumours.tree_news(FEW)
        place = live.place(self._me) if news else None
        if place is None or not has_trees(len(live), self._config):
            return
        trees = [tree_of(live, register.hash) for register in news]
        targets = {live.ids[each]: None for tree in trees for each in tree.neighbours(place)}
        beside = self.draw(1, {*targets, *told}) if self._random.random() < BESIDE_TREES else []
        peers = [self._state.replica.nodes[each].peer for each in targets if each not in told]
        if not self._news.spend(len(peers) + len(beside), now):
            return
        if len(news) == len(self._rumours):
            self._at = now + self._config.gossip_interval
        self._rumours.start_telling(news)
        for peer in peers + beside:
            self._outbox.open(peer)

    @property
    def _next_round(self) -> float:
        """The time of the next retransmission, postponed by the queueing delay of a busy process."""
        return self._at + HOPS * self.lag

    def _budgets(self) -> list[Budget]:
        """Return the rate limits that apply to the rumours awaiting their first transmission."""
        budgets = [self._news] if self._rumours.fresh_news else []
        return [*budgets, self._chatter] if self._rumours.fresh_chatter else budgets

    def _has_news(self) -> bool:
        return bool(self._rumours) and len(self._state.live) > self._state.own.status.live
