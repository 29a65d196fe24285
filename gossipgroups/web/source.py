"""The web application's reference to its coordinator, which `gossipgroups node` attaches after joining.

Reads are thread-safe, so requests never block the coordinator and the server can use its own event loop.
"""

from __future__ import annotations

from gossipgroups.api.base import CoordinatorBase
from gossipgroups.runtime.handle import NodeHandle

REASONS = {
    "starting": "the coordinator has not joined the cluster yet",
    "stopping": "the coordinator is leaving the cluster",
    "stopped": "the coordinator is not running",
}
"""The reason reported for each phase in which the coordinator is not ready."""


class Source:
    """Holds the coordinator, or `None` until one is attached."""

    def __init__(self, coordinator: CoordinatorBase | None = None) -> None:
        self.coordinator = coordinator
        self.is_closing: bool = False
        """Set at shutdown to end event streams, which the server would otherwise wait for."""

    @property
    def phase(self) -> str:
        """The coordinator's lifecycle phase."""
        return "starting" if self.coordinator is None else self.coordinator.phase

    @property
    def shown(self) -> CoordinatorBase | None:
        """The coordinator, if it is in the cluster."""
        return self.coordinator if self.phase in ("running", "stopping") else None


def handle_of(coordinator: CoordinatorBase) -> NodeHandle:
    """Return the node handle, which gives uniform snapshot access for the trio and blocking APIs."""
    return coordinator._handle
