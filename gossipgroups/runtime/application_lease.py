"""The application's lease: a member that does not renew it in time leaves its groups.

An expired lease restarts at the next renewal. Time spent paused counts towards expiry, because the
application did no work during the pause. A member that joins while the lease is expired leaves after at most
one more lease, unless the application renews it.
"""

from collections.abc import Callable

import trio


class Lease:
    """Calls `on_expiry` in the gossip loop after `seconds` without renewal. `None` disables expiry.

    If the lease runs out, `extension` returns the seconds to add, once per renewal.
    """

    def __init__(
        self,
        seconds: float | None,
        on_expiry: Callable[[], None],
        extension: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._seconds = seconds
        self._on_expiry = on_expiry
        self._extension = extension
        self._until = float("inf")
        self._renewed = trio.Event()
        self.is_expired = self._may_extend = False

    def renew(self) -> None:
        """Restart the lease."""
        if self._seconds is not None:
            # After a process pause, this may run before `keep` notices the expiry.
            self._expire_if_due()
            self._until = trio.current_time() + self._seconds
            self.is_expired, self._may_extend = False, True
            self._renewed.set()

    def ensure_expiry(self) -> None:
        """Make an expired lease expire once more, for a new member that must not outlive it."""
        self._expire_if_due()
        if self._seconds is not None and self._until == float("inf"):
            self._until = trio.current_time() + self._seconds
            self._renewed.set()

    async def keep(self) -> None:
        """Call `on_expiry` each time the lease expires."""
        while True:
            with trio.move_on_at(self._until):
                await self._renewed.wait()
                self._renewed = trio.Event()
            self._expire_if_due()

    def _expire_if_due(self) -> None:
        if self._may_extend and trio.current_time() >= self._until:
            self._until += self._extension()
            self._may_extend = False
        if trio.current_time() >= self._until:
            self._until, self.is_expired = float("inf"), True
            self._on_expiry()
