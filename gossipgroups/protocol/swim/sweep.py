"""Probes many peers concurrently when most of the cluster seems to be gone.

After a mass failure, a survivor's relays are dead too. Lifeguard takes their silence for a local fault and
slows the survivor down, so that it would find the dead one at a time, many periods apart.

A sweep pings a batch of peers. If most stay silent, those that acked serve as relays for the rest. A peer is
accused only after a nack, which shows that a second node cannot reach it either. A node whose own network is
at fault gets acks or nothing from its relays, and so accuses no peer.
"""

from __future__ import annotations

from collections.abc import Mapping

from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.probe import Probe, Purpose
from gossipgroups.protocol.swim.suspicion import Suspicion

SWEEP_SIZE = 32
"""Maximum number of peers in a sweep."""
FAILURES_BEFORE_SWEEP = 2
"""Consecutive failed periodic probes that are required, so that ordinary packet loss starts no sweep."""
KEPT_RESPONDERS = 3
"""Responders that the next sweep includes, because a random batch may contain no survivor."""


class Sweep:
    """The targets and responders of one node's latest sweep."""

    def __init__(
        self, me: NodeId, live: LiveSet, suspicions: Mapping[NodeId, Suspicion], random: Random
    ) -> None:
        self.is_enabled: bool = True
        self.failures: int = 0
        """Consecutive periodic probes that failed."""
        self._me = me
        self._live = live
        self._suspicions = suspicions
        self._random = random
        self._responders: list[NodeId] = []
        self._size = 0

    def after_failure(self, probe: Probe) -> list[NodeId]:
        """Return the peers to sweep if probes keep failing, and relays are silent or most peers suspects."""
        if not self.is_enabled or probe.purpose is not Purpose.ROUND or self.failures < FAILURES_BEFORE_SWEEP:
            return []
        is_widespread = (probe.asked and not probe.nacked) or len(self._live.suspects) > self._live.healthy
        return self._begin() if is_widespread else []

    def _begin(self) -> list[NodeId]:
        accused = {peer for peer, suspicion in self._suspicions.items() if self._me in suspicion.accusers}
        peers = [peer for peer in self._live.ids if peer != self._me and peer not in accused]
        targets = [peer for peer in self._responders if peer in peers][:KEPT_RESPONDERS]
        others = [peer for peer in peers if peer not in targets]
        while others and len(targets) < SWEEP_SIZE:
            targets.append(others.pop(self._random.randrange(len(others))))
        self._responders, self._size = [], len(targets)
        return targets

    def answered(self, peer: NodeId) -> None:
        """Record a direct ack."""
        self._responders.append(peer)

    def relays(self) -> list[NodeId]:
        """Return the relay for the next silent peer, or none if most peers have acked."""
        if not 0 < len(self._responders) <= self._size // 2:
            return []
        # One each, in rotation, because a relay limits the concurrent requests of an origin.
        self._responders.append(self._responders.pop(0))
        return [peer for peer in self._responders[-1:] if peer in self._live]
