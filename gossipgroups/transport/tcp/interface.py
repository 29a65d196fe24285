"""The interface of the TCP connections between processes, on which nothing is ever sent.

The protocol decides which ones there are, and what their ends mean (`protocol/swim/connections.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from gossipgroups.error_boundary import ErrorBoundary
from gossipgroups.protocol.swim.connections import Attempt, Change


def tcp_boundary(*, strict: bool = False) -> ErrorBoundary:
    """Return an error boundary for code that handles TCP connections."""
    return ErrorBoundary("TCP connections", "killed processes may be detected later, by UDP", strict=strict)


class Connections(Protocol):
    """The connections of one coordinator."""

    port: int
    """The TCP port at which its process accepts those of others."""

    def use(self, changed: Callable[[], object]) -> None:
        """Begin. `changed` is called when `changes` has something new, in the trio run of the coordinator."""

    def hold(self, wanted: Sequence[Attempt]) -> None:
        """Begin the attempts that are new, and end all other connections.

        Does nothing if it is called with the same object again.
        """

    def changes(self) -> list[tuple[Attempt, Change]]:
        """Returns what has become of the connections since the last call, in order."""

    def close(self) -> None:
        """End all connections of this coordinator."""
