"""Decides when rumours are sent, and to which nodes.

A new rumour is sent on at once, as long as a budget allows it. The nodes from which this turn's news came get
no datagram for it.

- **A change of a group, or the end of a node,** goes along a tree that the hash of its register selects. So
  each node gets it about once. Half of the nodes also send it to one more, because a tree may have gaps.
- **Any other change of a node** goes to a few random nodes.
- **Many changes at once** go to a few random nodes, too, because one datagram carries them all.

After that, rumours are sent again in each gossip interval to a few random nodes. All other datagrams to live
nodes are filled up with rumours as well.

Accusations and refutations have a budget of their own. So nodes that are accused and refute again and again
cannot keep the others busy.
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
"""Rounds of chatter that may be sent at once, before it takes the pace of the gossip interval."""
FEW = 2
"""Up to this many changes go along trees, each along its own."""
BESIDE_TREES = 0.5
"""Share of the nodes that also send a change to one random node: datagrams get lost, and nodes that hold
others live have other trees."""


def has_trees(nodes: int, config: Config) -> bool:
    """Returns whether changes go along trees in a cluster of this size.

    In a small one, a round reaches all others at once.
    """
    return nodes - 1 > config.fanout


class Gossip:
    """The rounds of gossip of one node."""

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
        """How long a datagram may wait in a socket. The caller sets it."""

    @property
    def limit(self) -> int:
        """How often this node sends a rumour."""
        return retransmit_limit(self._config.retransmit_multiplier, len(self._state.live))

    def heard_news(self, sender: NodeId) -> None:
        """Note that a node has sent something new, and so needs no datagram for it in this turn."""
        self._news_from.add(sender)

    def send(self, now: float) -> None:
        """Let datagrams with rumours go out, if any are due."""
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
        """Returns when the next round is due. Infinity if there are no rumours."""
        if not self._has_news():
            return inf
        due = self._next_round
        for budget in self._budgets():
            due = min(due, budget.ready_at(self._config.fanout, now))
        return due

    def fill(self, room: int) -> list[bytes]:
        """Returns sections with rumours that fit into `room` bytes."""
        return self._rumours.take(room, self.limit, self._age) if self._rumours else []

    def draw(self, count: int, but: Iterable[NodeId] = ()) -> list[Peer]:
        """Returns up to `count` random live nodes. Half of them are not in doubt, if there are such nodes.

        If most nodes have died at once, the few that are left must still learn of it from each other.
        """
        without = {self._me, *but}
        chosen: list[NodeId] = []
        if doubted := self._prober.in_doubt:
            chosen = self._pick((count + 1) // 2, without | doubted)
        chosen += self._pick(count - len(chosen), without.union(chosen))
        return [self._state.replica.nodes[node_id].peer for node_id in chosen]

    def _pick(self, count: int, without: Set[NodeId]) -> list[NodeId]:
        """Draw without a list of all others, which would take most of the time in a large cluster."""
        live = self._state.live
        excluded = sorted(place for each in without if (place := live.place(each)) is not None)
        left = len(live) - len(excluded)
        moved: dict[int, int] = {}
        """The last of those left takes the place of each that is drawn."""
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
        """Send new changes, if there are few, to the neighbours in their trees."""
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
        """When rumours are sent again. In a busy process, they are still on their way for longer."""
        return self._at + HOPS * self.lag

    def _budgets(self) -> list[Budget]:
        """The budgets for rumours that were never sent, as far as there are such rumours."""
        budgets = [self._news] if self._rumours.fresh_news else []
        return [*budgets, self._chatter] if self._rumours.fresh_chatter else budgets

    def _has_news(self) -> bool:
        return bool(self._rumours) and len(self._state.live) > self._state.own.status.live
