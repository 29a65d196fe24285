"""Makes `/ready` fail while a server stops, so that a load balancer sends its process no new work."""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import latest_handle_of
from gossipgroups.blocking import BlockingCoordinator

_SIGNAL = "signal"
"""The key of the check that outlasts the servers which a signal has stopped."""


class Readiness:
    """One server's say in the readiness of its coordinator."""

    def __init__(
        self, coordinator: BlockingCoordinator, group: Name, is_stopping: Callable[[], bool]
    ) -> None:
        self._coordinator, self._group, self._is_stopping = coordinator, group, is_stopping
        self._checks: dict[object, Callable[[], str | None]] = {}
        """Those of the coordinator's run. A proxy for the coordinator may be unbound by the server's end."""

    def begin(self) -> None:
        """Follow a server that has started. That start also shows that the process outlived any signal."""
        self._checks = latest_handle_of(self._coordinator).readiness_checks
        self._checks[self] = self._explain_stop
        self._checks.pop(_SIGNAL, None)

    def end(self, *, was_signalled: bool) -> None:
        """Stop following the server. After a signal, the process is exiting, although a port may be open."""
        if was_signalled:
            reason = f"a signal has stopped the server of group {self._group!r}"
            self._checks[_SIGNAL] = lambda: reason
        self._checks.pop(self, None)

    def _explain_stop(self) -> str | None:
        return f"the server of group {self._group!r} is stopping" if self._is_stopping() else None
