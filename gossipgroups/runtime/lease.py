"""The lease of an application: if it is not renewed in time, the member leaves its groups.

A lease runs out once, and begins anew with the next renewal. Time in which the process stood still counts,
too, because the application did not work then.
"""

from __future__ import annotations

from collections.abc import Callable

import trio


class Lease:
    """The lease of one coordinator, for use in the gossip loop.

    - `seconds`: how long it lasts. With `None`, it never runs out.
    - `lapse`: called when it has run out.
    """

    def __init__(self, seconds: float | None, lapse: Callable[[], None]) -> None:
        self._seconds = seconds
        self._lapse = lapse
        self._until = float("inf")
        self._renewed = trio.Event()

    def renew(self) -> None:
        """Begin the lease anew."""
        if self._seconds is not None:
            # After a pause of the process, this may be called before `keep` has noticed the end of the lease.
            self._end_if_over()
            self._until = trio.current_time() + self._seconds
            self._renewed.set()

    async def keep(self) -> None:
        """Call `lapse` whenever the lease runs out."""
        while True:
            with trio.move_on_at(self._until):
                await self._renewed.wait()
                self._renewed = trio.Event()
            self._end_if_over()

    def _end_if_over(self) -> None:
        if trio.current_time() >= self._until:
            self._until = float("inf")
            self._lapse()
