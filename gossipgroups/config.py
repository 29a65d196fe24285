"""The settings of a coordinator, and what smaller and larger values do.

A running coordinator never changes its config. Nodes of one cluster may have different ones, but should have
the same `probe_period`. Otherwise each node probes as often as the fastest, but at most twice as often as its
own config says.

Fields that HashiCorp's memberlist has, too, have the defaults of its `DefaultLANConfig`.
"""

from __future__ import annotations

from dataclasses import dataclass, fields, replace
from typing import Any, Self

from gossipgroups.errors import InvalidValue, shortened

MAY_BE_ZERO = (
    "connections",
    "listener_port",
    "local_socket",
    "indirect_probes",
    "awareness_limit",
    "confirmations",
)
"""Fields that may be 0, which turns something off."""
SMALLEST = 1e-9
"""The smallest duration, rate or factor."""
DATAGRAM_BYTES = 1400
"""The largest datagram that is sent or accepted. It fits into an Ethernet frame with the headers of IPv6, UDP
and a tunnel."""
FILLED_BYTES = 1232
"""Datagrams are filled up to this size. With the headers of IPv6 and UDP that makes 1,280 bytes, which every
IPv6 link carries. Only a single section that needs more makes a longer one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Config:
    """The settings of one coordinator. Times are in seconds. Use a preset, then `.but(field=value)`."""

    probe_period: float = 1.0
    """Time in which each node is probed once. Smaller: faster detection, more datagrams (2 for each node and
    period)."""
    probe_timeout: float = 0.5
    """Longest wait for an answer before other nodes are asked to probe, too. Used until round trips were
    measured. Larger: fewer indirect probes on slow networks, slower detection."""
    probe_timeout_min: float = 0.1
    """Shortest such wait, however short the round trips are. Smaller: faster detection, more indirect probes
    when a node pauses. Equal to `probe_timeout`: round trips do not matter."""
    indirect_probes: int = 3
    """How many other nodes are asked to probe a node that does not answer. Larger: fewer false suspicions
    under loss, more datagrams for each failure. 0: the node is suspected at once."""
    awareness_limit: int = 8
    """Limit of the local health score (Lifeguard, section IV.A). Larger: a node that is slow itself waits
    longer for the answers of others. 0: there is no such score."""
    suspicion_multiplier: float = 4.0
    """Shortest suspicion = this · max(1, log10 n) · probe_period. Larger: fewer false deaths, slower
    detection."""
    suspicion_max_factor: float = 6.0
    """Longest suspicion, if nobody confirms it, as a multiple of the shortest (Lifeguard, section IV.B)."""
    confirmations: int = 2
    """How many other nodes must confirm a suspicion for its shortest time. 0: it is always the shortest."""
    refused_timeout: float = 0.1
    """Length of a suspicion once two nodes have found the port closed. A suspect that lives needs a few round
    trips to refute it."""
    silent_timeout: float = 0.8
    """Time that a suspect has left once enough nodes have probed it themselves without an answer. Must cover
    a refutation, and the longest pause of a process that is to be forgiven, less the time of two probes."""
    connections: int = 3
    """How many other processes this one is connected to by TCP. A process that dies ends its connections, so
    others learn of it at once. 0: none, and it accepts none."""
    listener_port: int = 0
    """The TCP port at which a process accepts such connections. 0: any free port. Choose one to open it in a
    firewall."""
    local_socket: int = 1
    """Whether `gossipgroups nodes` and others of this user's commands may ask the running coordinator, over a
    Unix socket. 0: it does not answer them."""
    gossip_interval: float = 0.2
    """Time between two repeats of a rumour, and between two batches of capability updates. Smaller: lost
    datagrams are made up for sooner, more datagrams after each change."""
    fanout: int = 3
    """How many nodes each repeat goes to. Larger: fewer repeats until all nodes know, more duplicates."""
    retransmit_multiplier: int = 4
    """Each node sends a rumour this · ceil(log10(n + 1)) times. Larger: fewer repairs, more bytes."""
    news_rate: float = 400.0
    """Datagrams a second in which a node may pass on new rumours at once. Smaller: less traffic when much
    changes at the same time, and it takes longer until all nodes know."""
    settle_pace: float = 0.005
    """Changes within this time converge together. Larger: fewer datagrams for a burst of changes, later
    events."""
    settle_retry: float = 0.05
    """First wait before others are asked why a change has not converged. It grows up to ten times this.
    Smaller: lost datagrams are made up for sooner, more datagrams where the network or processor is slow."""
    settle_together: int = 8
    """If more groups than this change at once, they converge together."""
    convergence_deadline: float = 10.0
    """A change that has not converged after this time is reported with `converged=False`."""
    repair_rate: float = 5.0
    """How many repairs a node starts in a second when others hold something else. Smaller: less traffic,
    slower repair."""
    repair_datagrams: int = 32
    """How many datagrams answer the repairs of one node in a turn. It asks again for the rest."""
    join_retry: float = 0.25
    """First wait before the seeds are asked again during the start. It doubles up to four times this."""
    seed_interval: float = 5.0
    """Time between two calls to seeds that are not live nodes, ± 25 %. They never end, so that two clusters
    that have started apart find each other."""
    reach_interval: float = 1.0
    """Time in which each dead node is called about once, by all others together. So a partition heals."""
    leave_timeout: float = 2.0
    """How long a coordinator that stops waits until other nodes know."""
    stall_tolerance: float = 0.05
    """If a node wakes up so much later than planned, it was stopped or had no processor. The time beyond does
    not count as time in which others were silent."""
    forget_after: float = 86_400.0
    """Age at which dead nodes, their memberships and deleted groups are forgotten."""

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            least = 0 if field.name in MAY_BE_ZERO else SMALLEST
            if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value < 1e9:
                bound = "of 0 or more" if least == 0 else "over 0"
                raise InvalidValue(
                    f"Config.{field.name} is {shortened(value)}: it must be a number {bound} and below 1e9"
                )
            if field.type == "int" and not isinstance(value, int):
                raise InvalidValue(f"Config.{field.name} is {shortened(value)}: it must be a whole number")
        if self.listener_port > 65_535:
            raise InvalidValue(f"Config.listener_port is {self.listener_port}: it must be at most 65535")
        if self.probe_timeout >= self.probe_period:
            raise InvalidValue(
                f"Config.probe_timeout is {self.probe_timeout} s: it must be below probe_period "
                f"({self.probe_period} s), or no time is left for indirect probes"
            )
        if self.probe_timeout_min > self.probe_timeout:
            raise InvalidValue(
                f"Config.probe_timeout_min is {self.probe_timeout_min} s: it must be at most probe_timeout "
                f"({self.probe_timeout} s)"
            )

    @classmethod
    def lan(cls) -> Self:
        """Returns the config for one data centre: round trips of a few milliseconds."""
        return cls()

    @classmethod
    def local(cls) -> Self:
        """Returns the config for processes on one machine: round trips far below a millisecond."""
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
        """Returns the config for several data centres: round trips of up to half a second, and more loss."""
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
        """Returns a copy with some fields changed. Raises `InvalidValue` if a value is out of range."""
        unknown = set(changes) - {field.name for field in fields(self)}
        if unknown:
            raise InvalidValue(f"Config has no field {', '.join(sorted(unknown))}")
        return replace(self, **changes)


PRESETS = {"local": Config.local, "lan": Config.lan, "wan": Config.wan}
"""The presets by their names in URLs and on the command line."""
