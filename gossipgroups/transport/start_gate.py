"""Lets coordinators that a program opens together begin together.

The program hands them to the gossip thread one by one. If each began at once, they would join in waves. Each
wave would then have to learn of the later ones from rumours and repairs, which doubles the time of the start.
"""

from __future__ import annotations

import trio

QUIET, LONGEST_QUIET = 0.002, 0.05
"""All begin when none has arrived for `QUIET` seconds times the number that wait, at most `LONGEST_QUIET`. A
program that has opened many may just be pausing, as for its garbage collector."""
LONGEST = 1.0
"""Seconds after which they begin even if more keep coming."""


class StartGate:
    """Holds back the tasks of one trio run while more of them arrive."""

    def __init__(self) -> None:
        self._waiting = trio.lowlevel.ParkingLot()
        self._arrived = 0

    async def wait(self) -> None:
        """Wait until no other task has arrived for a moment. All go on in the same step of the trio run."""
        self._arrived += 1
        if self._arrived > 1:
            await self._waiting.park()
            return
        try:
            with trio.move_on_after(LONGEST):
                seen = 0
                while seen < self._arrived:
                    seen = self._arrived
                    await trio.sleep(min(seen * QUIET, LONGEST_QUIET))
                    # Tasks that were handed over during a pause of the process start only now.
                    await trio.lowlevel.checkpoint()
                    await trio.lowlevel.checkpoint()
        finally:
            self._arrived = 0
            self._waiting.unpark_all()
        await trio.lowlevel.checkpoint()
