"""The interface to the idle TCP connections between processes.

`protocol/swim/connections.py` decides which connections to open and how to interpret their closure.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from gossipgroups.protocol.swim.connections import Attempt, TcpEvent


class TcpTransport(Protocol):
    """One coordinator's TCP connections."""

    port: int
    """The port on which this process listens."""
    is_marked: bool
    """Whether peers can distinguish the listener's handshake from a proxy's."""

    def call_on_change(self, changed: Callable[[], object]) -> None:
        """Register a callback that runs, in the coordinator's trio run, when `changes` has new entries."""

    def maintain(self, wanted: Sequence[Attempt]) -> None:
        """Open the connections that are new in `wanted`, and close those absent from it.

        Does nothing if it is called with the same object again.
        """

    def changes(self) -> list[tuple[Attempt, TcpEvent]]:
        """Return the connection state changes since the last call, in order."""

    def close(self) -> None:
        """Close all of this coordinator's connections."""
