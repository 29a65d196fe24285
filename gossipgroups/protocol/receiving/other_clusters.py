"""Answers who asks whether any node of any cluster listens here.

    somebody --Ping to anybody, sealed for `ANY_CLUSTER`-->   node
    somebody <--Nack, sealed for `ANY_CLUSTER`---             node

Datagrams of other clusters are dropped without a word. To an operator, a wrong cluster name would look the
same as a firewall. With keys, only who has a key gets this answer. Without keys, everybody does who can send
to the port. The answer is smaller than the question, and does not say what the cluster is called.

These questions are counted under a reason of their own. Otherwise who looks for a fault would find their own
questions, as datagrams with a wrong cluster name or without keys.
"""

from __future__ import annotations

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import ANYBODY, Address, Peer
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.codec import pack_section, unpack_payload
from gossipgroups.protocol.wire.header import unpack_header
from gossipgroups.protocol.wire.messages import Nack, Ping
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import ANY_CLUSTER, NOT_SEALED, Seal, TaggedSeal, for_any_cluster

OF_ANOTHER = ("cluster or checksum", "forged", NOT_SEALED)
"""Why a seal rejects what was sealed for another cluster, or without keys."""
QUESTION = "any cluster"
"""The reason under which such a question is counted."""
LOOKS_A_SECOND = 20.0
"""Datagrams that are looked at in a second, and at once. It takes as long as to open them."""


class OtherClusters:
    """Looks at datagrams that were sealed for another cluster. Times are in seconds on the node's clock."""

    __slots__ = ("_budget", "_outbox")

    def __init__(self, outbox: Outbox) -> None:
        self._outbox = outbox
        self._budget = Budget(LOOKS_A_SECOND, LOOKS_A_SECOND)

    def receive(
        self, datagram_untrusted: bytes, source: Address, seal: Seal, reason: str, now: float
    ) -> bool:
        """Return whether a datagram that the node's own `seal` has rejected for `reason` is such a question.

        Answers it, unless it lacks the keys that the node has.
        """
        if not self._budget.spend(1, now):
            return False
        seal = TaggedSeal(ANY_CLUSTER) if reason == NOT_SEALED else for_any_cluster(seal)
        try:
            packed, payload = seal.open(datagram_untrusted)
            sections = unpack_payload(payload)
        except BadPacket:
            return False
        header = unpack_header(packed)
        ping = next((each for each in sections if isinstance(each, Ping)), None)
        if ping is None or header.receiver != ANYBODY or header.sender == ANYBODY:
            return False
        if reason != NOT_SEALED:
            answer = pack_section(Nack(ping.number))
            # While the cluster gets its first keys, it would encrypt the answer to a shorter, plain question.
            if seal.overhead + 1 + len(answer) <= len(datagram_untrusted):
                self._outbox.add_sealed(seal, Peer(header.sender, source), answer)
        return True
