"""Lets a member that works take the shards that wait on a failing one, although both have a penalty.

A shard that raises everywhere gives every member a penalty. The tiers then no longer tell a member that works
from one on which everything raises, and the latter would keep its share idle. Shards must still move to it
once, because until then it looks like any new member that has met only the poisoned shard.

For example, shard 0 has raised on alice and on bob, and bob is broken. Shard 5 moves to bob, raises, and
waits there for a retry. Alice covers for bob once all of these have been true for `HOLD_UP_TIME`:

- Both have a penalty.
- Bob runs no shard. At least one of the shards that wait on him has not raised on alice during her current
  penalty. Here, that is shard 5.
- Alice runs a shard that has not raised on her during that penalty.

She then takes over shard 5, and shard 0 if it waits on bob too. She stops covering when any of these happens:

- Bob no longer publishes a penalty, or is no longer a candidate. If his penalty has ended, he is offered his
  share again.
- Bob runs all the shards that he had waited for, which shows that he was only slow to start them.
- Her own penalty ends, or a shard raises on her that had not done so during that penalty.
- She runs no shard, apart from those that have raised on her.

Bob needs no support for this.
"""

from collections.abc import Iterable
from math import inf

from gossipgroups.jobs.rules.record import Participant, Shards
from gossipgroups.protocol.ids import NodeId

HOLD_UP_TIME = 1.0
"""Seconds for which a failing peer that runs nothing may wait for a shard before it holds that shard up."""


class Cover:
    """Decides when a node covers for failing peers. It then publishes no penalty, and so outranks them."""

    def __init__(self) -> None:
        self.deadline = inf
        self._raised: Shards = 0
        self._waiting_since: dict[NodeId, float] = {}
        self._held_up: dict[NodeId, Shards] = {}
        """The peers that the node covers for, and the shards that each has held up."""

    @property
    def is_active(self) -> bool:
        """Whether the node covers for any peer."""
        return bool(self._held_up)

    def step(self, others: Iterable[Participant], raised: Shards, running: Shards, now: float) -> None:
        """Update `is_active`. `raised` are the shards that have raised here during the current penalty."""
        has_new_failure = bool(raised & ~self._raised)
        self._raised = raised
        can_cover = bool(raised and running & ~raised)
        if has_new_failure or not can_cover:  # others must get the chance to try a shard that fails here
            self._waiting_since, self._held_up, self.deadline = {}, {}, inf
        if can_cover:
            self._follow([other for other in others if other.claim.is_candidate and other.claim.penalty], now)

    def _follow(self, failing: list[Participant], now: float) -> None:
        """Cover for a peer until its penalty ends, or the shards would move straight back for balance."""
        waiting_since, self._waiting_since = self._waiting_since, {}
        held_up, self._held_up = self._held_up, {}
        self.deadline = inf
        for other in failing:
            shards = held_up.get(other.node_id, 0)
            untried = other.claim.waiting & ~self._raised
            # Members that work must not cover for each other, or each cover would end the other one.
            if untried and not other.claim.running:
                since = self._waiting_since[other.node_id] = waiting_since.get(other.node_id, now)
                if now >= since + HOLD_UP_TIME:
                    shards |= untried
                else:
                    self.deadline = min(self.deadline, since + HOLD_UP_TIME)
            # A peer that has started them all was only slow, for example because of its link.
            if shards & ~other.claim.running:
                self._held_up[other.node_id] = shards
