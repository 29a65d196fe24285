"""Makes `/ready` fail while a server stops or its lease has expired, so that a balancer sends it no work."""

from collections.abc import Callable, Collection
from functools import partial

from gossipgroups.api.arguments import Name
from gossipgroups.api.base import latest_handle_of
from gossipgroups.api.blocking import BlockingCoordinator
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.intake import Intake

_SIGNAL = "signal"
"""The key of the check that outlasts the servers which a signal has stopped."""


class Readiness:
    """One server's say in the readiness of its coordinator, and in when a cordon has taken effect."""

    def __init__(
        self,
        coordinator: BlockingCoordinator,
        group: Name,
        is_stopping: Callable[[], bool],
        list_work: Callable[[], Collection[object]],
    ) -> None:
        self._coordinator, self._group, self._is_stopping = coordinator, group, is_stopping
        self._list_work = list_work
        self._intake = Intake()
        """That of the coordinator's run. A proxy for the coordinator may be unbound by the server's end."""

    def begin(self) -> None:
        """Follow a server that has started. That start also shows that the process outlived any signal."""
        handle = latest_handle_of(self._coordinator)
        self._intake = handle.intake
        self._intake.add_lister(self, self._list_work)
        self._intake.add_check(self, partial(self._explain_unreadiness, handle))
        self._intake.remove_server(_SIGNAL)

    def end(self, *, was_signalled: bool) -> None:
        """Stop following the server. After a signal, the process is exiting, although a port may be open."""
        if was_signalled:
            reason = f"a signal has stopped the server of group {self._group!r}"
            self._intake.add_check(_SIGNAL, lambda: reason)
        self._intake.remove_server(self)

    def _explain_unreadiness(self, handle: NodeHandle) -> str | None:
        if self._is_stopping():
            return f"the server of group {self._group!r} is stopping"
        if handle.status.is_lease_expired:
            return f"the server has left group {self._group!r} until its expired lease is renewed"
        return None
