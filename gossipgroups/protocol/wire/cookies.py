"""Stateless cookies: by echoing one, a peer proves that it recently received traffic at its address.

Unknown senders cost no memory. A cookie is bound to a node id and address. It expires after one to two times
`COOKIE_SECONDS`, or when the issuing node stops.
"""

from hashlib import blake2b

from gossipgroups.protocol.ids import Peer, Random, pack_address
from gossipgroups.protocol.wire.messages import COOKIE_BYTES

COOKIE_SECONDS = 30.0


class Cookies:
    """Issues and verifies cookies. Times are in seconds on the node's clock."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.renew()

    def renew(self) -> None:
        """Invalidate all previously issued cookies."""
        key = self._random.randbytes(32)
        self._keyed = blake2b(key=key, digest_size=COOKIE_BYTES, person=b"gossipgroups ck")

    def make(self, peer: Peer, now: float) -> bytes:
        """Return the cookie for a node at an address."""
        return self._compute(peer, int(now // COOKIE_SECONDS))

    def is_valid(self, peer: Peer, cookie_untrusted: bytes, now: float) -> bool:
        """Return whether the cookie was issued to this peer and has not expired."""
        period = int(now // COOKIE_SECONDS)
        return cookie_untrusted in (self._compute(peer, period), self._compute(peer, period - 1))

    def _compute(self, peer: Peer, period: int) -> bytes:
        keyed = self._keyed.copy()
        keyed.update(peer.node_id + period.to_bytes(8, "big", signed=True) + pack_address(peer.address))
        return keyed.digest()
