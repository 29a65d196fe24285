"""Simulated NAT, as in a router or a container host with published ports.

The model is netfilter masquerading. Each outgoing flow gets an ephemeral external port, through which that
peer can reply until the mapping expires. Published ports accept traffic from any peer. Only replies appear to
come from a published port; other outgoing traffic uses an ephemeral one.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

from gossipgroups.protocol.ids import Address

FIRST_EPHEMERAL_PORT, EPHEMERAL_PORTS = 20_000, 40_000
FLOW_TIMEOUT, STREAM_TIMEOUT = 30.0, 120.0
"""Idle timeouts of one-way and two-way flows, in seconds: the defaults of `nf_conntrack_udp_timeout` and
`nf_conntrack_udp_timeout_stream`.
"""


@dataclass(slots=True)
class _Flow:
    """A connection tracking entry for an internal address and a peer."""

    inner: Address
    outer: Address
    used_at: float
    has_reply: bool = False

    def is_active(self, now: float) -> bool:
        return now - self.used_at <= (STREAM_TIMEOUT if self.has_reply else FLOW_TIMEOUT)


class Translation:
    """The NAT state of a network. Traffic between hosts behind the same NAT is not translated."""

    def __init__(self) -> None:
        self._outer_hosts: dict[str, str] = {}
        self._published: dict[Address, Address] = {}
        self._outbound: dict[tuple[Address, Address], _Flow] = {}
        """Flows by (internal address, peer)."""
        self._inbound: dict[tuple[Address, Address], _Flow] = {}
        """Flows by (peer, external address)."""
        self._allocated: Counter[str] = Counter()

    def __bool__(self) -> bool:
        return bool(self._outer_hosts)

    def add(self, host: str, outer_host: str, published: Mapping[int, int]) -> None:
        """Put `host` behind a NAT at `outer_host`. `published` maps external ports to internal ones."""
        self._outer_hosts[host] = outer_host
        for outer_port, port in published.items():
            self._published[Address(outer_host, outer_port)] = Address(host, port)

    def rename(self, host: str, new_host: str) -> None:
        """Update the mappings after an internal host or a NAT gateway changes its address."""
        if host not in {*self._outer_hosts, *self._outer_hosts.values()}:
            return

        def renamed(address: Address) -> Address:
            return Address(new_host, address.port) if address.host == host else address

        self._outer_hosts = {
            new_host if inner == host else inner: new_host if outer == host else outer
            for inner, outer in self._outer_hosts.items()
        }
        self._published = {renamed(outer): renamed(inner) for outer, inner in self._published.items()}
        self.forget_ports()

    def includes(self, host: str) -> bool:
        """Return whether `host` is behind a NAT."""
        return host in self._outer_hosts

    def forget_ports(self) -> None:
        """Flush all dynamic mappings, as if every router had restarted."""
        self._outbound.clear()
        self._inbound.clear()

    def source(self, source: Address, target: Address, now: float) -> Address:
        """Return the source address that `target` sees on a packet from `source`."""
        outer_host = self._outer_hosts.get(source.host)
        if outer_host is None or self._outer_hosts.get(target.host) == outer_host:
            return source
        flow = self._outbound.get((source, target))
        if flow is None or not flow.is_active(now):
            outer = self._allocate(outer_host)
            while outer in self._published or (target, outer) in self._inbound:
                outer = self._allocate(outer_host)
            flow = self._add(_Flow(source, outer, now), target)
        elif flow.outer in self._published:
            flow.has_reply = True
        flow.used_at = now
        return flow.outer

    def destination(self, source: Address, target: Address, now: float) -> Address | None:
        """Return the translated destination of a packet, or `None` if `source` has no route to `target`."""
        flow = self._inbound.get((source, target))
        if flow is not None and flow.is_active(now):
            flow.has_reply = flow.has_reply or flow.outer not in self._published
            flow.used_at = now
            return flow.inner
        if target in self._published:
            return self._add(_Flow(self._published[target], target, now), source).inner
        outer_host = self._outer_hosts.get(target.host)
        is_reachable = outer_host in (None, target.host, self._outer_hosts.get(source.host))
        return target if is_reachable else None

    def _allocate(self, outer_host: str) -> Address:
        self._allocated[outer_host] += 1
        return Address(outer_host, FIRST_EPHEMERAL_PORT + self._allocated[outer_host] % EPHEMERAL_PORTS)

    def _add(self, flow: _Flow, peer: Address) -> _Flow:
        self._outbound[flow.inner, peer] = self._inbound[peer, flow.outer] = flow
        return flow
