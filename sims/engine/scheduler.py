"""The event queue and virtual clock.

Calls run in time order, with ties broken first in, first out. Virtual time is monotonic and does not advance
during a call.
"""

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any

Action = tuple[float, int, Callable[..., None], tuple[Any, ...]]
"""Time, serial number (orders calls at the same time), function, and arguments."""


class Scheduler:
    """A queue of scheduled calls, with a virtual clock that starts at 0 seconds."""

    def __init__(self) -> None:
        self.now = 0.0
        self._actions: list[Action] = []
        self._serial = 0

    def at(self, time: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call at this time. If the time is infinite, the call is never made."""
        if time < float("inf"):
            self._serial += 1
            heappush(self._actions, (time, self._serial, action, arguments))

    def after(self, seconds: float, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule a call after a delay."""
        self.at(self.now + seconds, action, *arguments)

    def advance(self, seconds: float) -> None:
        """Advance time by `seconds`, running calls as they become due."""
        self.advance_to(self.now + seconds)

    def advance_to(self, until: float) -> None:
        """Advance time to `until`, running calls as they become due."""
        actions = self._actions
        while actions and actions[0][0] <= until:
            self.now, _, action, arguments = heappop(actions)
            action(*arguments)
        self.now = max(self.now, until)

    def step(self, until: float) -> bool:
        """Run the next call. If none is due by `until`, advance to that time and return `False`."""
        if not self._actions or self._actions[0][0] > until:
            self.now = max(self.now, until)
            return False
        self.now, _, action, arguments = heappop(self._actions)
        action(*arguments)
        return True

    def advance_until(self, condition: Callable[[], bool], within: float, every: float = 0.05) -> bool:
        """Advance time until `condition` is true, and return whether that took at most `within` seconds.

        `every` is the polling interval in seconds.
        """
        until = self.now + within
        while not condition():
            if self.now >= until:
                return False
            self.advance_to(min(until, self.now + every))
        return True

    def next_of(self, action: Callable[..., None], count: int) -> list[Action]:
        """Return the next `count` scheduled calls to `action`, earliest first."""
        return sorted(entry for entry in self._actions if entry[2] == action)[:count]

    def cancel(self, doomed: list[Action]) -> None:
        """Remove these calls from the queue."""
        self._actions[:] = [entry for entry in self._actions if entry not in doomed]
        heapify(self._actions)
