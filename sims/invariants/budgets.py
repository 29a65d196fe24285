"""Checks that nodes send no more than their budgets allow. It counts what is spent itself."""

from __future__ import annotations

from gossipgroups.protocol.node import Node
from gossipgroups.protocol.token_bucket import Budget
from sims.invariants.broken import Broken

ROUNDING = 1e-3


class Meter(Budget):
    """Replaces a budget. Raises `Broken` if more than `burst + rate · t` is spent in any t seconds."""

    __slots__ = ("_level", "_metered_at", "_what")

    def __init__(self, budget: Budget, what: str) -> None:
        super().__init__(budget.rate, budget.burst)
        self._what = what
        self._level = 0.0
        self._metered_at = 0.0

    def spend(self, amount: float, now: float) -> bool:
        """Take the amount if it is there, and count it. Returns whether it was there."""
        if not super().spend(amount, now):
            return False
        self._level = max(0.0, self._level - (now - self._metered_at) * self.rate) + amount
        self._metered_at = now
        if self._level > self.burst + ROUNDING:
            raise Broken(
                "limit", f"{self._what}: {self._level:.1f} spent at once, of a burst of {self.burst:g}"
            )
        return True


def meter(node: Node, name: str) -> None:
    """Replace the budgets of a node by meters."""
    gossip, reconciler = node._gossip, node._reconciler
    gossip._news = Meter(gossip._news, f"{name}: the budget of news")
    gossip._chatter = Meter(gossip._chatter, f"{name}: the budget of chatter")
    reconciler._budget = Meter(reconciler._budget, f"{name}: the budget of repairs")
