"""The web application's reference to its coordinator, which `gossipgroups node` attaches after joining.

Reads are thread-safe, so requests never block the coordinator and the server can use its own event loop.
"""

from collections.abc import Callable

from gossipgroups.api.base import CoordinatorBase
from gossipgroups.errors import InvalidValue, shortened

FindCoordinator = Callable[[], CoordinatorBase | None]

REASONS = {
    "starting": "the coordinator has not joined the cluster yet",
    "stopping": "the coordinator is leaving the cluster",
    "stopped": "the coordinator is not running",
}
"""The reason reported for each phase in which the coordinator is not ready."""


class Source:
    """Holds the coordinator, a function that finds it, or `None` until one is attached."""

    def __init__(self, coordinator: CoordinatorBase | FindCoordinator | None = None) -> None:
        self._given = coordinator
        self.is_closing: bool = False
        """Set at shutdown to end event streams, which the server would otherwise wait for."""

    @property
    def coordinator(self) -> CoordinatorBase | None:
        """The current coordinator, if any."""
        if self._given is None or isinstance(self._given, CoordinatorBase):
            return self._given
        found = self._given()
        if found is not None and not isinstance(found, CoordinatorBase):
            raise InvalidValue(
                f"the function given to make_app must return a coordinator or None, got {shortened(found)}"
            )
        return found

    @coordinator.setter
    def coordinator(self, coordinator: CoordinatorBase | None) -> None:
        self._given = coordinator

    @property
    def phase(self) -> str:
        """The coordinator's lifecycle phase."""
        coordinator = self.coordinator
        return "starting" if coordinator is None else coordinator.phase

    @property
    def shown(self) -> CoordinatorBase | None:
        """The coordinator, if it is in the cluster."""
        return self.coordinator if self.phase in ("running", "stopping") else None
