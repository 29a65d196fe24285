"""The coordinator that the application shows. `gossipgroups node` has one only after it has joined.

Everything here may be read from any thread and any event loop. So a page never holds up the coordinator, and
the server need not run in the loop of the program.
"""

from __future__ import annotations

from gossipgroups.api.base import CoordinatorBase
from gossipgroups.runtime.handle import NodeHandle

REASONS = {
    "starting": "the coordinator has not joined the cluster yet",
    "stopping": "the coordinator is leaving the cluster",
    "stopped": "the coordinator does not run",
}
"""Why a coordinator is not ready, by its phase."""


class Source:
    """The coordinator, or `None` before there is one."""

    def __init__(self, coordinator: CoordinatorBase | None = None) -> None:
        self.coordinator = coordinator
        self.is_over: bool = False
        """Whether the server is about to stop. It waits for answers that are not complete."""

    @property
    def phase(self) -> str:
        """What the coordinator is doing."""
        return "starting" if self.coordinator is None else self.coordinator.phase

    @property
    def shown(self) -> CoordinatorBase | None:
        """The coordinator, if it is in the cluster."""
        return self.coordinator if self.phase in ("running", "stopping") else None


def handle_of(coordinator: CoordinatorBase) -> NodeHandle:
    """Return what the snapshot is read from. The `get_…` methods of the two APIs differ."""
    return coordinator._handle
