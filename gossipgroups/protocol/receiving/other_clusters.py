"""Replies to diagnostic probes that ask whether a node of any cluster is listening.

    client --Ping to WILDCARD_ID, sealed for `ANY_CLUSTER`-->   node
    client <--Nack, sealed for `ANY_CLUSTER`---             node

Datagrams for other clusters are dropped silently, so without this probe a wrong cluster name would look like
a firewall. An encrypted cluster replies only to clients that have a key; an unencrypted one replies to
anyone. The reply is smaller than the request and does not reveal the cluster name.

Probes have their own drop reason, so that operators do not mistake them for traffic from misconfigured nodes.
"""

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import WILDCARD_ID, Address, Peer
from gossipgroups.protocol.token_bucket import TokenBucket
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import Nack, Ping
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, NOT_SEALED, Seal, TaggedSeal, for_any_cluster

FOREIGN_REASONS = ("cluster or checksum", "forged", NOT_SEALED)
"""Drop reasons for datagrams that belong to another cluster or are unencrypted."""
DIAGNOSTIC_PROBE = "any cluster"
"""The drop reason under which diagnostic probes are counted."""
INSPECTION_RATE = 20.0
"""Rate (per second) and burst size for inspecting rejected datagrams, which costs a second decryption."""


class OtherClusters:
    """Detects diagnostic probes among rejected datagrams. Times are in seconds on the node's clock."""

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._rate_limit = TokenBucket(INSPECTION_RATE, INSPECTION_RATE)

    def receive(
        self, datagram_untrusted: bytes, source: Address, seal: Seal, reason: str, now: float
    ) -> bool:
        """Return whether a datagram that `seal` rejected for `reason` is a diagnostic probe.

        Replies to the probe, unless it is unencrypted and the node requires encryption.
        """
        if not self._rate_limit.spend(1, now):
            return False
        seal = TaggedSeal(ANY_CLUSTER) if reason == NOT_SEALED else for_any_cluster(seal)
        try:
            packed, payload = seal.open(datagram_untrusted)
            sections = unpack_payload(payload)
        except BadPacket:
            return False
        header = unpack_header(packed)
        ping = next((section for section in sections if isinstance(section, Ping)), None)
        if ping is None or header.receiver != WILDCARD_ID or header.sender == WILDCARD_ID:
            return False
        if reason != NOT_SEALED:
            reply = pack_section(Nack(ping.number))
            # While encryption is being enabled, an encrypted reply can be larger than a plaintext request.
            if seal.overhead + 1 + len(reply) <= len(datagram_untrusted):
                self._outbox.add_sealed(seal, Peer(header.sender, source), reply)
        return True
