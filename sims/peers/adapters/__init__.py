"""One adapter per system. A worker imports only its own, because kinship may have another interpreter."""

from collections.abc import Callable
from typing import Protocol

Report = Callable[[str, str], None]
"""Records that a member `JOINED` or `LEFT` the view, or that a broadcast was `DELIVERED`. Thread-safe."""
JOINED, LEFT = "joined", "left"
"""`LEFT` covers both graceful leaves and failures."""
DELIVERED = "delivered"
KEY_VARIABLE = "PEERS_KEY"
"""The environment variable with the cluster's key. All three systems take 32 bytes in base64."""


class Adapter(Protocol):
    """One node, with LAN defaults and encryption. The worker can call any method by name."""

    pid: int
    """The process that runs the protocol."""

    def __init__(self, name: str, address: str, report: Report) -> None:
        """Prepare a node that will listen on `address`. Only a cold start times this step."""

    def join(self, seeds: list[str]) -> None:
        """Become a member through the seeds, or start a cluster if there are none."""

    def leave(self) -> None:
        """Stop gracefully."""

    def members(self) -> list[str]:
        """Return the names in the local view, including this node's."""

    def broadcast(self, text: str) -> None:
        """Send a text to all members. Each one, including the sender, reports it as `DELIVERED`."""


class QueryAdapter(Adapter, Protocol):
    """A node of a system that has queries."""

    def query(self, running: list[str], killed: str) -> float | None:
        """Query all members. Return the time at which the query ended, or `None` if its result was wrong."""
