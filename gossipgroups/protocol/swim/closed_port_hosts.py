"""Tracks hosts that may be rate-limiting ICMP port unreachable errors.

Linux sends each destination a burst of six, then one per second (`icmp_ratelimit` in ip-sysctl; loopback is
exempt). When a process with many nodes dies, most of its closed ports are therefore never reported.

If `BURST` ports on a host were reported within `REPORT_LIFETIME`, directly or in accusations, the detector:

- probes all live nodes on that host after each report;
- accuses them as silent as soon as the direct ping times out;
- accuses them as refused once they have been suspects for their silence timeout minus
  `Config.refused_timeout`.
"""

from gossipgroups.protocol.ids import Address

BURST = 5
"""Number of recently closed ports after which a host is assumed to be rate-limiting."""
REPORT_LIFETIME = 10.0
"""Lifetime of a closed-port report, in seconds."""


class ClosedPortHosts:
    """Recently reported closed ports, by host. Times are in seconds on the node's clock."""

    def __init__(self) -> None:
        self._ports: dict[str, dict[int, float]] = {}

    def __bool__(self) -> bool:
        return bool(self._ports)

    def reported(self, address: Address, now: float) -> None:
        """Record a closed-port report."""
        self._ports = {
            host: recent
            for host, ports in self._ports.items()
            if (recent := {port: at for port, at in ports.items() if now - at < REPORT_LIFETIME})
        }
        self._ports.setdefault(address.host, {})[address.port] = now

    def may_withhold(self, host: str, now: float) -> bool:
        """Return whether the host may be suppressing further closed-port reports."""
        recent = sum(now - at < REPORT_LIFETIME for at in self._ports.get(host, {}).values())
        return recent >= BURST
