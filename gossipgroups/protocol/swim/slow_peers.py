"""Remembers the peers that refute their suspicions late, as those behind a congested link do.

The silence rule (`suspicion.py`) would declare such a peer dead every few seconds. It is therefore suspended
for a peer that was too late for it, but in time for Lifeguard's timeout.
"""

from __future__ import annotations

from gossipgroups.config import Config
from gossipgroups.protocol.ids import NodeId

SLOW_PERIODS = 60
"""Probe periods for which a late refutation counts."""


class SlowPeers:
    """Times each refutation from the start of the suspicion, even if the peer was declared dead meanwhile."""

    __slots__ = ("_config", "_slow_at", "_suspected_at")

    def __init__(self, config: Config) -> None:
        self._config = config
        self._suspected_at: dict[NodeId, float] = {}
        self._slow_at: dict[NodeId, float] = {}
        """Both are in order of time, so that old entries can be dropped from the front."""

    def suspected(self, node_id: NodeId, now: float) -> bool:
        """Record a new suspicion, and return whether its suspect is slow."""
        oldest = now - SLOW_PERIODS * self._config.probe_period
        for times in (self._suspected_at, self._slow_at):
            while times and times[first := next(iter(times))] < oldest:
                del times[first]
        self._suspected_at.setdefault(node_id, now)
        return node_id in self._slow_at

    def refuted(self, node_id: NodeId, now: float) -> None:
        """Record that a node is alive."""
        config, taken = self._config, now - self._suspected_at.pop(node_id, now)
        if config.silent_timeout < taken < config.suspicion_multiplier * config.probe_period:
            self._slow_at.pop(node_id, None)
            self._slow_at[node_id] = now
