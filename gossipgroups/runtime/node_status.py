"""What a running node tells the application's threads about itself, besides its snapshot."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from gossipgroups.events import Event
from gossipgroups.protocol.stats import Stats


@dataclass(eq=False, slots=True)
class NodeStatus:
    """Only the gossip loop writes these fields, each from one module. Any thread may read them."""

    stats: Stats = field(default_factory=Stats)
    history: tuple[tuple[float, ...], tuple[Event, ...]] = ((), ())
    """Wall-clock timestamps and the corresponding recent events."""
    download_count: int = 0
    """Grows whenever the node fetches a part of the state that the cluster had before its start."""
    departed_at: Mapping[int, float] = field(default_factory=dict)
    """The wall-clock time at which each node died or left, by its register's hash. It is never changed."""
    flapping: Collection[str] = ()
    """The names of the nodes that keep being declared dead while they run."""
    blocked_seconds: float = 0.0
    """For how long the event loop has been blocked, or 0 until the watchdog reports it."""
    is_lease_expired: bool = False
    is_opening: bool = False
    """Whether the start will succeed unless it now sees a local node that shares no key."""
    has_started_as_seed: bool = False
