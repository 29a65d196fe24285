"""The deadlines of a node's components, which decide when its next full turn is due."""

from math import inf
from typing import Protocol


class Timer(Protocol):
    """A component that has work to do at some time."""

    @property
    def deadline(self) -> float:
        """That time, or infinity."""


class RelativeTimer(Protocol):
    """A component whose deadline depends on the current time, as that of a rate limit does."""

    def deadline(self, now: float) -> float:
        """Return when it has work to do, or infinity."""


class Timers:
    """The work of a component that is not added here would wait for an unrelated turn."""

    def __init__(self) -> None:
        self.absolute: list[Timer] = []
        self.relative: list[RelativeTimer] = []

    def add(self, *timers: Timer) -> None:
        """Count these components' deadlines from now on."""
        self.absolute.extend(timers)

    def add_relative(self, *timers: RelativeTimer) -> None:
        """Likewise, for components that need the time to compute theirs."""
        self.relative.extend(timers)

    def earliest(self, now: float) -> float:
        """Return the first of all deadlines, or infinity."""
        due = inf
        for timer in self.absolute:
            due = min(due, timer.deadline)
        for relative in self.relative:
            due = min(due, relative.deadline(now))
        return due
