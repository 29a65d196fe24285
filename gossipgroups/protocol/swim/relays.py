"""The relay side of indirect probes: ping a target and forward its ack (SWIM, section 3.1).

If no ack arrives shortly before the timeout, the origin gets one nack to show that the relay is reachable
(Lifeguard, section IV.A). A late ack is still forwarded until the entry expires after one period.
"""

from gossipgroups.protocol.ids import Address, NodeId, Peer
from gossipgroups.protocol.swim.probe import Relay
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import Ack, Nack, PingReq
from gossipgroups.protocol.wire.outbox import Outbox

MAX_RELAYS = 64
"""Maximum concurrent relayed pings. Further requests are dropped without a nack."""
MAX_RELAYS_PER_ORIGIN = 16
"""Maximum concurrent relayed pings per origin, so that one node cannot starve the rest."""
NACK_AFTER = 0.8
"""Delay before a relay sends its nack, as a fraction of the probe timeout. memberlist uses the same value."""


class Relays(dict[int, Relay]):
    """Pending relayed pings by number. Times are in seconds on the node's clock."""

    __slots__ = ("_outbox",)

    def __init__(self, outbox: Outbox) -> None:
        super().__init__()
        self._outbox = outbox

    def has_room(self, origin: Peer, request: PingReq) -> bool:
        """Return whether a request is within the limits and is not a duplicate."""
        if len(self) >= MAX_RELAYS:
            return False
        pending = [relay.origin_number for relay in self.values() if relay.origin == origin]
        return len(pending) < MAX_RELAYS_PER_ORIGIN and request.number not in pending

    def begin(
        self,
        number: int,
        target: Address,
        origin: Peer,
        request: PingReq,
        nack_at: float,
        until: float,
    ) -> None:
        """Record a ping sent to `target` on behalf of `origin`."""
        self[number] = Relay(
            request.target,
            target,
            origin,
            request.number,
            nack_at,
            until,
        )

    def on_ack(self, sender: NodeId, number: int, digest: int) -> None:
        """Forward the target's ack to the origin."""
        relay = self.get(number)
        if relay is not None and sender == relay.target:
            del self[number]
            self._outbox.add(relay.origin, pack_section(Ack(relay.origin_number, digest)))

    def nack(self, relay: Relay) -> None:
        """Send the origin a nack, at most once."""
        if not relay.nacked:
            relay.nacked = True
            self._outbox.add(relay.origin, pack_section(Nack(relay.origin_number)))

    def tick(self, now: float) -> None:
        """Send due nacks and remove expired entries."""
        for number, relay in list(self.items()):
            if relay.until <= now:
                del self[number]
            elif relay.deadline <= now:
                self.nack(relay)
