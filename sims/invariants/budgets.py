"""Checks that nodes respect their rate limits, by metering their usage independently."""

from gossipgroups.protocol.node import Node
from gossipgroups.protocol.token_bucket import TokenBucket
from sims.invariants.broken import Broken

ROUNDING = 1e-3


class Meter(TokenBucket):
    """A token bucket that raises `Broken` if more than `burst + rate · t` is spent in any t seconds."""

    __slots__ = ("_label", "_level", "_metered_at")

    def __init__(self, budget: TokenBucket, label: str) -> None:
        super().__init__(budget.rate, budget.burst)
        self._label = label
        self._level = 0.0
        self._metered_at = 0.0

    def spend(self, amount: float, now: float) -> bool:
        """Spend and meter `amount` tokens, and return whether they were available."""
        if not super().spend(amount, now):
            return False
        self._level = max(0.0, self._level - (now - self._metered_at) * self.rate) + amount
        self._metered_at = now
        if self._level > self.burst + ROUNDING:
            raise Broken("limit", f"{self._label}: burst of {self._level:.1f} exceeds {self.burst:g}")
        return True


def meter(node: Node, name: str) -> None:
    """Replace a node's token buckets with metered ones."""
    gossip, reconciler = node._gossip, node._reconciler
    gossip._update_limit = Meter(gossip._update_limit, f"{name}: rumour rate limit")
    gossip._suspicion_limit = Meter(gossip._suspicion_limit, f"{name}: chatter rate limit")
    reconciler._rate_limit = Meter(reconciler._rate_limit, f"{name}: anti-entropy rate limit")
