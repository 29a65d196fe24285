"""Confirms a leave peer by peer when the cluster keeps changing meanwhile.

A single leave is confirmed by convergence, which requires the leaver to have the same live set and groups as
its peers. It may never get there in a mass shutdown, because the nodes that know of the other leaves exit, or
while groups are being created, because it receives no gossip. A leaver that sees either change therefore
pings the peers that it still considers live, piggybacking its own register.

A silent peer has either exited or is unreachable. It is assumed to have exited only if most peers are
accounted for, so that leavers that reach nobody but each other keep trying.

A round pings up to `PINGS_PER_ROUND` peers, every `Config.probe_timeout_min`. The leaver stops waiting for a
peer that acks, leaves, dies or has a closed port. The leave is confirmed when the root scope converges, or
when fewer than half of the peers remain and each of them has ignored `MAX_ATTEMPTS` pings. Otherwise the
leaver keeps trying until `Config.leave_timeout`. An unreachable peer learns of the leave by gossip, or
reports the leaver as failed.

The total work is quadratic in the number of leavers, so a hundred or more leavers that share one core can
still reach `Config.leave_timeout`. These leavers then stop without a warning.
"""

from itertools import islice
from math import inf

from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.prober import Prober
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import Rumours
from gossipgroups.protocol.wire.outbox import Outbox

MAX_ATTEMPTS = 6
"""Unanswered pings after which a peer counts as silent."""
PINGS_PER_ROUND = 64


class RollCall:
    """Tracks the peers that may not know that this node has left. Rounds are `interval` seconds apart."""

    def __init__(self, state: State, prober: Prober, outbox: Outbox, random: Random, interval: float) -> None:
        self._state = state
        self._prober = prober
        self._outbox = outbox
        self._random = random
        self._interval = interval
        self._attempts: dict[NodeId, int] = {}
        """Pings sent to each unconfirmed peer, least recently pinged first."""
        self._peer_count = 0
        self._ping_number: int | None = None
        self._next_round = inf

    @property
    def has_started(self) -> bool:
        """Whether this node has seen another leave, or a group's creation or deletion, after its own."""
        return self._ping_number is not None

    @property
    def is_complete(self) -> bool:
        """Whether every peer has acknowledged the leave or is assumed to have stopped."""
        return self._is_exhausted and not self.is_isolated

    @property
    def is_isolated(self) -> bool:
        """Whether at least half of the peers are silent, which suggests a network fault."""
        return self._is_exhausted and 2 * len(self._attempts) >= self._peer_count

    @property
    def _is_exhausted(self) -> bool:
        return self.has_started and all(count > MAX_ATTEMPTS for count in self._attempts.values())

    @property
    def deadline(self) -> float:
        """When the next round is due, or infinity."""
        return self._next_round if self._attempts and not self.is_complete else inf

    def status_changed(self, peer: NodeRegister, now: float) -> None:
        """Start the roll call if `peer` is leaving concurrently, and stop waiting for it if it is gone."""
        if not peer.status.live:
            self.discard(peer.node_id)
        if peer.status is Status.LEFT:
            self.start(now, confirmed=1)

    def start(self, now: float, confirmed: int = 0) -> None:
        """Start the roll call if this node is leaving. `confirmed` peers have left since it did."""
        if self._state.own.status is Status.LEFT and not self.has_started:
            peers = list(self._state.live.ids)
            self._random.shuffle(peers)
            self._attempts = dict.fromkeys(peers, 0)
            self._peer_count = len(peers) + confirmed
            self._ping_number = self._prober.numbers.draw()
            # Gossip accounts for most peers in the meantime, at a fraction of the cost.
            self._next_round = now + self._interval

    def on_ack(self, sender: NodeId, number: int) -> None:
        """Handle an ack, which may confirm the leave."""
        if number == self._ping_number:
            self.discard(sender)

    def discard(self, node_id: NodeId) -> None:
        """Stop waiting for a peer."""
        self._attempts.pop(node_id, None)

    def send(self, now: float) -> None:
        """Send a round of pings if one is due."""
        if self._ping_number is None or now < self.deadline:
            return
        self._next_round = now + self._interval
        leave = pack_section(Rumours([self._state.own.packed]))
        ping = self._prober.make_ping(self._ping_number, now)
        for node_id in list(islice(self._attempts, PINGS_PER_ROUND)):
            attempts = self._attempts.pop(node_id)
            if node_id in self._state.live:
                self._attempts[node_id] = attempts + 1
                self._outbox.add_together(self._state.replica.nodes[node_id].peer, [leave, ping])
