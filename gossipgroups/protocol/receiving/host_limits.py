"""Limits how many useless datagrams of a host are looked at.

Each datagram that is rejected, or is addressed to anybody, is charged to the host that it came from, and to
all hosts together. Datagrams from a host that has used up its share are dropped after a look into a table of
limited size. The addresses of live nodes are exempt: their datagrams must be accepted whatever else is sent
in their name.
"""

from __future__ import annotations

import ipaddress
from functools import lru_cache
from itertools import islice

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.state import State
from gossipgroups.protocol.token_bucket import Budget

FLOOD = "flood"
"""Why a datagram is dropped here, as counted in `Stats.refused`."""
HOST_RATE = 2000.0
"""Datagrams of one host that may be charged in a second, and at once."""
STRANGERS_RATE = 10_000.0
"""The same, for all hosts together."""
HOSTS = 1024
"""Hosts that are remembered. If there are more, one of them is dropped."""
LOOKED_AT = 2
"""Hosts that are checked whenever one is added. They are dropped if they have a full share again."""


class HostLimits:
    """The shares of the hosts that datagrams come from. Times are in seconds on the node's clock."""

    __slots__ = ("_all", "_hosts", "_members", "_state", "_version")

    def __init__(self, state: State) -> None:
        self._state = state
        self._hosts: dict[str | bytes, Budget] = {}
        self._all = Budget(STRANGERS_RATE, STRANGERS_RATE)
        self._members: set[Address] = set()
        """The addresses of the live nodes, at `_version` of the live set."""
        self._version = -1

    def admit(self, source: Address, now: float) -> None:
        """Raise `BadPacket` if a datagram from this address must not be looked at."""
        if not self._hosts:
            return
        host = self._hosts.get(_host(source.host))
        looked_at = self._all.has(1, now) and (host is None or host.has(1, now))
        if not looked_at and not self._knows(source):
            raise BadPacket(FLOOD)

    def charge(self, source: Address, now: float) -> None:
        """Charge a useless datagram to the host that it came from."""
        host = _host(source.host)
        budget = self._hosts.get(host)
        if budget is None:
            self._make_room(now)
            budget = self._hosts[host] = Budget(HOST_RATE, HOST_RATE)
        budget.spend(1, now)
        self._all.spend(1, now)

    def _make_room(self, now: float) -> None:
        """Drop hosts that have a full share again. Each call checks the next few, in turn."""
        for host in list(islice(self._hosts, LOOKED_AT)):
            budget = self._hosts.pop(host)
            if not budget.has(HOST_RATE, now):
                self._hosts[host] = budget
        if len(self._hosts) >= HOSTS:
            del self._hosts[next(iter(self._hosts))]

    def _knows(self, source: Address) -> bool:
        """Whether a live node has this address. The addresses are collected only during a flood."""
        live = self._state.live
        if self._version != live.version:
            self._version = live.version
            self._members = {self._state.replica.nodes[node_id].address for node_id in live.ids}
        return source in self._members


@lru_cache(maxsize=HOSTS)
def _host(host: str) -> str | bytes:
    """The addresses that one sender may have: one IPv4 address, or all that share 64 bits of IPv6."""
    return ipaddress.ip_address(host).packed[:8] if ":" in host else host
