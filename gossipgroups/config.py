"""Coordinator settings and presets. The table in docs/configuration.md is generated from the fields.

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
    "return_timeout",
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
    """The settings of one coordinator. Use a preset, then `.but(field=value)`.

    Times are in seconds, and n is the number of live nodes.
    """

    probe_period: float = 1.0
    """Interval in which every node is probed once, at two datagrams per node. Lower values detect failures
    sooner.
    """
    probe_timeout: float = 0.5
    """Upper bound of the adaptive ack timeout, after which indirect probes start. Also applies until the RTT
    is measured.
    """
    probe_timeout_min: float = 0.1
    """Lower bound of the ack timeout. Lower values detect silence sooner, but short pauses then cause
    suspicions.
    """
    indirect_probes: int = 3
    """Relays asked to probe after a missed ack. More relays reduce false suspicions under loss. With 0, every
    lost ack causes a suspicion.
    """
    awareness_limit: int = 8
    """Maximum local health score (Lifeguard, IV.A). A slow node multiplies its timeouts by 1 + awareness, so
    it accuses less and detects later. 0 disables this.
    """
    suspicion_multiplier: float = 4.0
    """Sets Lifeguard's minimum suspicion timeout: this × max(1, log₁₀ n) × `probe_period`. Matters when too
    few peers confirm a suspicion.
    """
    suspicion_max_factor: float = 6.0
    """Timeout of an unconfirmed suspicion, as a multiple of the minimum (Lifeguard, IV.B)."""
    confirmations: int = 2
    """Additional accusers required for the shortest timeout. Fewer cause more false deaths on bad links. With
    0, one accuser suffices.
    """
    refused_timeout: float = 0.1
    """Time to refute after two nodes found the port closed. Allow a few RTTs, because firewalls also reject
    datagrams.
    """
    silent_timeout: float = 0.8
    """Time to refute a confirmed suspicion. Higher values tolerate longer pauses and detect lost machines
    later.
    """
    busy_timeout: float = 60.0
    """How long peers keep this node while it is silent but its kernel accepts TCP connections, up to 3,600. 0
    disables this.
    """
    connections: int = 3
    """Outbound TCP connections per process. More connections cover more simultaneous crashes. 0 disables them
    and the listener.
    """
    listener_port: int = 0
    """Port of the TCP listener. 0 picks a free port."""
    local_socket: int = 1
    """Whether to serve this user's commands on a Unix socket. With 0 or `False`, they must use the network.
    """
    gossip_interval: float = 0.2
    """Interval between rumour retransmissions, and between batches of capability updates. Lower values
    recover from loss sooner and send more.
    """
    fanout: int = 3
    """Peers per gossip round. Higher values mean fewer hops and more duplicates."""
    retransmit_multiplier: int = 4
    """A node sends each rumour this × ⌈log₁₀(n + 1)⌉ times. Lower values save bytes and rely more on anti-
    entropy repair.
    """
    news_rate: float = 400.0
    """Rate limit on forwarding new rumours immediately, in datagrams per second. Lower values make bursts
    cheaper and slower.
    """
    settle_pace: float = 0.005
    """Window in which changes converge together. Higher values save datagrams in bursts and delay events."""
    settle_retry: float = 0.05
    """Initial delay before requesting missing acknowledgements, with backoff to ten times this. Lower values
    recover from loss sooner, but can flood busy nodes.
    """
    settle_together: int = 8
    """When more groups than this change concurrently, they converge as one. That saves bytes. Under a steady
    stream of changes, they separate again.
    """
    convergence_deadline: float = 10.0
    """Time after which a change is reported with `converged=False`."""
    repair_rate: float = 5.0
    """Maximum anti-entropy repairs started per second. Higher values reconcile replicas sooner and send more.
    """
    repair_datagrams: int = 32
    """Maximum repair replies per peer and turn. Higher values transfer a large state in fewer, larger bursts.
    """
    join_retry: float = 0.25
    """Initial interval between attempts to contact seeds at startup, with backoff to four times this."""
    seed_interval: float = 5.0
    """Interval (±25%) between pings to seeds that are not live nodes. These never stop, so separately started
    clusters merge, and are more frequent while no seed is live.
    """
    reach_interval: float = 1.0
    """Mean interval at which the cluster as a whole pings each remembered dead node, to heal partitions. Ten
    times longer if its port was closed.
    """
    leave_timeout: float = 2.0
    """Maximum wait at shutdown for peers to acknowledge the leave."""
    drain_timeout: float = 10.0
    """Maximum wait at shutdown for cancelled jobs and accepted requests to end, before the leave."""
    return_timeout: float = 6.0
    """How much longer this node's open calls wait for a member that was declared dead by silence alone.
    Higher values survive longer outages, and end the calls to a lost machine later. 0 ends them at once.
    """
    stall_tolerance: float = 0.05
    """Wake-up delay that counts as a stall. Time beyond it does not count towards peers' timeouts."""
    forget_after: float = 86_400.0
    """Lifetime of dead nodes and other tombstones. Lower values save memory under churn, but a node
    partitioned for longer can resurrect deleted groups.
    """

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
        """Return the config for one data centre or several regions: round trips of up to 200 ms."""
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
        """Return the config for round trips of up to half a second, heavy loss, or congested links."""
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
            from difflib import get_close_matches  # noqa: PLC0415 - most programs never get here

            similar = get_close_matches(min(unknown), [field.name for field in fields(self)], n=1)
            hint = f" (did you mean {similar[0]!r}?)" if similar else ""
            raise InvalidValue(f"Config has no field {', '.join(sorted(unknown))}{hint}")
        return replace(self, **changes)


PRESETS = {"local": Config.local, "lan": Config.lan, "wan": Config.wan}
"""The presets by their names in URLs and on the command line."""
