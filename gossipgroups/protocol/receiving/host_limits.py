"""Flood protection: rate limits on invalid and wildcard datagrams.

Each such datagram is charged to both a per-host and a global token bucket. Once a bucket is empty, a datagram
costs only a lookup in a bounded table. The addresses of live nodes are exempt, so that spoofed traffic cannot
silence them.
"""

import ipaddress
from functools import lru_cache
from itertools import islice

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.state import State
from gossipgroups.protocol.token_bucket import TokenBucket

FLOOD = "flood"
"""The drop reason, as counted in `Stats.refused`."""
HOST_RATE = 2000.0
"""Per-host rate (datagrams per second) and burst size."""
GLOBAL_RATE = 10_000.0
"""Rate and burst size across all hosts."""
MAX_TRACKED_HOSTS = 1024
"""Maximum number of tracked hosts."""
EXPIRY_CHECKS = 2
"""Number of hosts checked for expiry on each insertion."""


class HostLimits:
    """Token buckets by source host. Times are in seconds on the node's clock."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._hosts: dict[str | bytes, TokenBucket] = {}
        self._all = TokenBucket(GLOBAL_RATE, GLOBAL_RATE)
        self._members: set[Address] = set()
        """The addresses of the live nodes, at `_version` of the live set."""
        self._version = -1

    def admit(self, source: Address, now: float) -> None:
        """Raise `BadPacket` if `source` is over its rate limit."""
        if not self._hosts:
            return
        host = self._hosts.get(_host(source.host))
        is_allowed = self._all.has(1, now) and (host is None or host.has(1, now))
        if not is_allowed and not self._is_live_address(source):
            raise BadPacket(FLOOD)

    def charge(self, source: Address, now: float) -> None:
        """Charge an invalid or wildcard datagram to its source host."""
        host = _host(source.host)
        bucket = self._hosts.get(host)
        if bucket is None:
            self._evict_hosts(now)
            bucket = self._hosts[host] = TokenBucket(HOST_RATE, HOST_RATE)
        bucket.spend(1, now)
        self._all.spend(1, now)

    def _evict_hosts(self, now: float) -> None:
        """Check a few hosts round-robin, and evict those whose bucket has refilled."""
        for host in list(islice(self._hosts, EXPIRY_CHECKS)):
            bucket = self._hosts.pop(host)
            if not bucket.has(HOST_RATE, now):
                self._hosts[host] = bucket
        if len(self._hosts) >= MAX_TRACKED_HOSTS:
            del self._hosts[next(iter(self._hosts))]

    def _is_live_address(self, source: Address) -> bool:
        """Return whether `source` belongs to a live node. The address set is built only during a flood."""
        live = self._state.live
        if self._version != live.version:
            self._version = live.version
            self._members = {self._state.replica.nodes[node_id].address for node_id in live.ids}
        return source in self._members


@lru_cache(maxsize=MAX_TRACKED_HOSTS)
def _host(host: str) -> str | bytes:
    """Return a host's rate limit key: its IPv4 address or IPv6 /64 prefix."""
    return ipaddress.ip_address(host).packed[:8] if ":" in host else host
