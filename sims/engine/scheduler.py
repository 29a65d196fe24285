"""The queue of scheduled calls, and the virtual time.

Calls are made in the order of their times. Of two calls at the same time, the one that was scheduled first is
made first. Virtual time never goes back, and does not pass during a call.
"""

from __future__ import annotations

from collections.abc import Callable
from heapq import heapify, heappop, heappush
from typing import Any

Action = tuple[float, int, Callable[..., None], tuple[Any, ...]]
"""Time, serial number (orders calls at the same time), function, and arguments."""


class Agenda:
    """A queue of calls, and the virtual time in seconds, from 0."""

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
        """Schedule a call in so many seconds."""
        self.at(self.now + seconds, action, *arguments)

    def advance(self, seconds: float) -> None:
        """Let so many seconds pass, and make the calls that are due."""
        self.advance_to(self.now + seconds)

    def advance_to(self, until: float) -> None:
        """Let time pass until `until`, and make the calls that are due."""
        actions = self._actions
        while actions and actions[0][0] <= until:
            self.now, _, action, arguments = heappop(actions)
            action(*arguments)
        self.now = max(self.now, until)

    def advance_until(self, condition: Callable[[], bool], within: float, every: float = 0.05) -> bool:
        """Let time pass until a condition is true, for `within` seconds at most.

        The condition is checked every `every` seconds. Returns whether it became true in time.
        """
        until = self.now + within
        while not condition():
            if self.now >= until:
                return False
            self.advance_to(min(until, self.now + every))
        return True

    def next_of(self, action: Callable[..., None], count: int) -> list[Action]:
        """The next `count` scheduled calls of this function, soonest first."""
        return sorted(each for each in self._actions if each[2] == action)[:count]

    def cancel(self, doomed: list[Action]) -> None:
        """Remove these calls from the queue."""
        self._actions[:] = [each for each in self._actions if each not in doomed]
        heapify(self._actions)
