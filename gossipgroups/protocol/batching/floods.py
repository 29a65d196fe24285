"""Lets a group converge under a flood of hosted members, and keeps the flood from delaying other rumours.

Each join or leave restarts its group's round. They are therefore batched like the changes in `gate.py`, but
only in groups that fall behind. These groups share their windows, because operations execute in order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Hashable, Iterable
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.batching.gate import GRACE, MAX_HOLD
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import MembershipRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.swim.dissemination import RumourQueue
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.messages import Scope

FLOOD_RATE, FLOOD_BURST = 100.0, 200
"""Cluster-wide rate (per second) and burst of changes to hosted members at which nothing is held."""
MAX_BACKLOG = 10
"""The changes that a group may accumulate between two convergences without counting as flooded."""
LONG_QUEUE = 20
"""The number of queued rumours, about one datagram, from which those of hosted members go last."""
CLAIM_RETRANSMIT_FACTOR = 4
"""Raises a claim's limit beside a flood, which uses up transmissions on few peers and postpones repair."""
_DEMOTION = 1 << 30
"""An offset to a transmit count, which puts a rumour behind all retransmissions of the others."""


class PrioritisedRumours(RumourQueue):
    """A queue that, while it is long, sends hosted members last, and those of backlogged groups very last."""

    def __init__(self, state: State) -> None:
        super().__init__()
        self._replica = state.replica
        self.backlogs: Counter[Scope] = Counter()
        """The rumours of hosted members since each group last converged."""
        self.changed_groups: list[str] = []
        """The group of each such rumour in this turn. Cleared by the gate."""

    @property
    def fresh_updates(self) -> int:  # noqa: D102
        tiers = self._tiers
        unsent = len(tiers.get(0, ())) + len(tiers.get(_DEMOTION, ())) + len(tiers.get(2 * _DEMOTION, ()))
        return unsent - self.fresh_chatter

    def add(self, register: Register, transmits: int = 0) -> None:  # noqa: D102
        if isinstance(register, MembershipRegister) and register.group not in CLAIM_GROUPS:
            node = self._replica.nodes.get(register.node_id)
            if node is not None and node.name != register.member:
                self.changed_groups.append(register.group)
                self.backlogs[register.group] += 1
                transmits += self._demotion(register.group)
        super().add(register, transmits)

    def _demotion(self, group: str) -> int:
        return 0 if len(self) < LONG_QUEUE else _DEMOTION * (1 + (self.backlogs[group] > MAX_BACKLOG))

    def drop_converged(self, scopes: Iterable[Scope]) -> None:  # noqa: D102
        converged = frozenset(scopes)
        for scope in converged:
            self.backlogs.pop(scope, None)
        super().drop_converged(converged)

    def _count(self, transmits: int, keys: Iterable[Hashable], limit: int) -> None:
        if transmits >= _DEMOTION or max(self._tiers) < _DEMOTION:
            super()._count(transmits, keys, limit + transmits // _DEMOTION * _DEMOTION)
            return
        for key in keys:
            item = self._tiers[transmits][key].item
            is_claim = isinstance(item, MembershipRegister) and item.group in CLAIM_GROUPS
            super()._count(transmits, [key], limit * CLAIM_RETRANSMIT_FACTOR if is_claim else limit)


class FloodGate:
    """Tracks the flooded groups and their windows. Times are in seconds on the node's clock."""

    def __init__(self, rumours: PrioritisedRumours, config: Config) -> None:
        self._rumours = rumours
        self._config = config
        self._free = TokenBucket(FLOOD_RATE, FLOOD_BURST)
        self._flooded: set[str] = set()
        self._closes_at = -inf
        self.opens_at: float = -inf
        """When the operations that are being held are due at the latest."""

    def held_groups(self, now: float) -> Collection[str]:
        """Return the groups in which hosted members must wait to join or leave."""
        return self._flooded if self._closes_at <= now < self.opens_at else ()

    def turn_ended(self, unconverged: Collection[Scope], now: float) -> None:
        """Start or end a batch."""
        config, rumours = self._config, self._rumours
        if not unconverged:
            rumours.backlogs.clear()  # of records that changed no view
        for group in rumours.changed_groups:
            if not self._free.spend(1, now) and rumours.backlogs[group] > MAX_BACKLOG:
                if now >= self.opens_at:
                    self._flooded, self._closes_at = set(), now + config.settle_retry
                    self.opens_at = self._closes_at + MAX_HOLD * config.leave_timeout
                self._flooded.add(group)
        rumours.changed_groups.clear()
        if now < self.opens_at and not any(group in unconverged for group in self._flooded):
            self.opens_at = min(self.opens_at, now + GRACE * config.settle_pace)
