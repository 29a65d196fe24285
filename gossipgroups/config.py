"""Coordinator settings and presets. See docs/configuration.md for the trade-offs.

A coordinator's config never changes. Nodes of one cluster may use different configs, but should share a
`probe_period`: otherwise each node probes at the fastest node's rate, up to twice its own configured rate.

Fields with an equivalent in HashiCorp's memberlist take their defaults from its `DefaultLANConfig`.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from typing import Any, Self

from gossipgroups.errors import InvalidValue, shortened

MAY_BE_ZERO = (
    "busy_timeout",
    "connections",
    "listener_port",
    "local_socket",
    "indirect_probes",
    "awareness_limit",
    "confirmations",
    "drain_timeout",
)
"""Fields that accept 0."""
BOOLEANS = ("local_socket",)
"""Fields that also accept `True` and `False`, which are stored as 1 and 0."""
RATES_AND_FACTORS = ("suspicion_multiplier", "suspicion_max_factor", "news_rate", "repair_rate")
"""The float fields that are not durations."""
MIN_POSITIVE_VALUE = 1e-9
"""Lower bound for durations, rates and factors."""
MAX_BUSY_TIMEOUT = 3600
"""Upper bound for `Config.busy_timeout`, in seconds."""
DATAGRAM_BYTES = 1400
"""Maximum datagram size, sent or received. Fits in an Ethernet frame with IPv6, UDP and tunnel headers."""
TARGET_DATAGRAM_BYTES = 1232
"""Target datagram size: the minimum IPv6 MTU (1,280 bytes) minus the IPv6 and UDP headers. It is exceeded
only when a single section does not fit.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of one coordinator. Times are in seconds. Use a preset, then `.but(field=value)`."""

    probe_period: float = 1.0
    """Interval in which each node is probed once. Lower values detect failures sooner, at a cost of 2
    datagrams per node per period.
    """
    probe_timeout: float = 0.5
    """Maximum ack timeout before indirect probing, and the timeout until the RTT is known. Higher values
    avoid indirect probes on slow networks but delay detection.
    """
    probe_timeout_min: float = 0.1
    """Minimum ack timeout. Lower values speed up detection but cause more indirect probes when a node pauses.
    Set it to `probe_timeout` to ignore the RTT.
    """
    indirect_probes: int = 3
    """Number of peers asked to probe an unresponsive node. More peers mean fewer false suspicions under
    packet loss, but more traffic per failure. With 0, the node is suspected immediately.
    """
    awareness_limit: int = 8
    """Cap on the local health score (Lifeguard, IV.A), which extends a slow node's timeouts. 0 disables it.
    """
    suspicion_multiplier: float = 4.0
    """The minimum suspicion timeout is this · max(1, log10 n) · probe_period. Higher values reduce false
    positives but delay detection.
    """
    suspicion_max_factor: float = 6.0
    """Timeout of an unconfirmed suspicion, as a multiple of the minimum (Lifeguard, IV.B)."""
    confirmations: int = 2
    """Confirmations that reduce the suspicion timeout to its minimum. With 0, the minimum always applies."""
    refused_timeout: float = 0.1
    """Suspicion timeout once two nodes have found the port closed. Must allow a few RTTs for a refutation."""
    silent_timeout: float = 0.8
    """Remaining suspicion timeout once enough nodes' direct probes have failed. Must cover a refutation plus
    the longest tolerated process pause, minus the duration of two probes.
    """
    busy_timeout: float = 60.0
    """How long peers keep this node while it is silent but its kernel accepts TCP connections, as when a call
    holds the GIL. A hung or stopped process stays a member for as long. A lease caps it; 0 disables it.
    """
    connections: int = 3
    """Number of TCP connections to other processes. The kernel closes them when a process dies, so peers
    notice immediately. 0 also disables the listener.
    """
    listener_port: int = 0
    """Port of the TCP listener; 0 picks a free one. Set it if a firewall rule needs a fixed port."""
    local_socket: int = 1
    """Whether to serve this user's commands, such as `gossipgroups nodes`, on a Unix socket."""
    gossip_interval: float = 0.2
    """Interval between rumour retransmissions, and between batches of capability updates. Lower values
    recover from packet loss sooner but send more datagrams per change.
    """
    fanout: int = 3
    """Recipients per retransmission. Higher values need fewer rounds but send more duplicates."""
    retransmit_multiplier: int = 4
    """Each node sends a rumour this · ceil(log10(n + 1)) times. Higher values trade bytes for fewer repairs.
    """
    news_rate: float = 400.0
    """Rate limit, in datagrams per second, on forwarding new rumours immediately. Lower values reduce traffic
    during bursts of changes but slow down dissemination.
    """
    settle_pace: float = 0.005
    """Changes within this window converge as a batch. Higher values save datagrams but delay events."""
    settle_retry: float = 0.05
    """Initial delay before querying peers about an unconverged change; backs off to ten times this. Lower
    values recover from packet loss sooner but add traffic on slow networks or CPUs.
    """
    settle_together: int = 8
    """If more than this many groups change concurrently, they converge as a batch."""
    convergence_deadline: float = 10.0
    """A change that has not converged after this time is reported with `converged=False`."""
    repair_rate: float = 5.0
    """Maximum anti-entropy repairs started per second. Lower values reduce traffic but slow down repair."""
    repair_datagrams: int = 32
    """Maximum anti-entropy reply datagrams per peer per turn. The peer requests the remainder again."""
    join_retry: float = 0.25
    """Initial delay before retrying the seeds at startup; backs off exponentially to four times this."""
    seed_interval: float = 5.0
    """Interval (± 25%) between attempts to contact seeds that are not live nodes. Attempts never stop, so
    that independently started clusters merge.
    """
    reach_interval: float = 1.0
    """Average interval between attempts, cluster-wide, to contact each dead node. This heals partitions."""
    leave_timeout: float = 2.0
    """Maximum time that a stopping coordinator waits for its leave to propagate."""
    drain_timeout: float = 10.0
    """Maximum time that a stopping coordinator waits for its jobs and accepted requests, before it leaves."""
    stall_tolerance: float = 0.05
    """A wake-up later than this counts as a local stall. The excess does not count towards peers' timeouts.
    """
    forget_after: float = 86_400.0
    """Age at which dead nodes, their memberships and deleted groups are garbage-collected."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if field.name in BOOLEANS and isinstance(value, bool):
                object.__setattr__(self, field.name, int(value))
                continue
            minimum = 0 if field.name in MAY_BE_ZERO else MIN_POSITIVE_VALUE
            if isinstance(value, bool) or not isinstance(value, int | float) or not minimum <= value < 1e9:
                bound = "of 0 or more" if minimum == 0 else "over 0"
                raise InvalidValue(
                    f"Config.{field.name} must be a number {bound} and below 1e9, got {shortened(value)}"
                )
            if field.type == "int" and not isinstance(value, int):
                raise InvalidValue(f"Config.{field.name} must be an integer, got {shortened(value)}")
        if self.listener_port > 65_535:
            raise InvalidValue(f"Config.listener_port must be at most 65535, got {self.listener_port}")
        if self.busy_timeout > MAX_BUSY_TIMEOUT:
            raise InvalidValue(
                f"Config.busy_timeout must be at most {MAX_BUSY_TIMEOUT} s, got {self.busy_timeout} s"
            )
        if self.probe_timeout >= self.probe_period:
            raise InvalidValue(
                f"Config.probe_timeout must be below probe_period ({self.probe_period} s) to leave time for "
                f"indirect probes, got {self.probe_timeout} s"
            )
        if self.probe_timeout_min > self.probe_timeout:
            raise InvalidValue(
                f"Config.probe_timeout_min must be at most probe_timeout ({self.probe_timeout} s), got "
                f"{self.probe_timeout_min} s"
            )

    @classmethod
    def lan(cls) -> Self:
        """Return the config for one data centre: round trips of a few milliseconds."""
        return cls()

    @classmethod
    def local(cls) -> Self:
        """Return the config for processes on one machine: round trips far below a millisecond."""
        return cls(
            probe_period=0.1,
            probe_timeout=0.06,
            probe_timeout_min=0.02,
            suspicion_multiplier=6.0,
            refused_timeout=0.03,
            silent_timeout=0.2,
            gossip_interval=0.1,
            settle_pace=0.002,
            settle_retry=0.02,
            join_retry=0.1,
            seed_interval=2.0,
            leave_timeout=1.0,
        )

    @classmethod
    def wan(cls) -> Self:
        """Return the config for several data centres: round trips of up to half a second, and more loss."""
        return cls(
            probe_period=5.0,
            probe_timeout=3.0,
            probe_timeout_min=0.5,
            suspicion_multiplier=6.0,
            confirmations=3,
            refused_timeout=1.0,
            silent_timeout=5.0,
            gossip_interval=0.5,
            fanout=4,
            settle_pace=0.02,
            settle_retry=0.4,
            convergence_deadline=30.0,
            join_retry=1.0,
            seed_interval=15.0,
            reach_interval=5.0,
            leave_timeout=6.0,
        )

    def but(self, **changes: Any) -> Self:
        """Return a copy with some fields changed. Raises `InvalidValue` if a value is out of range."""
        unknown = set(changes) - {field.name for field in fields(self)}
        if unknown:
            raise InvalidValue(f"Config has no field {', '.join(sorted(unknown))}")
        return replace(self, **changes)


PRESETS = {"local": Config.local, "lan": Config.lan, "wan": Config.wan}
"""The presets by their names in URLs and on the command line."""
