"""Local capability updates that are waiting for the next batch, or for the gate.

The application reads its own updates immediately, through `Memberships`. Successive updates of one member are
coalesced, so that only the last is written.
"""

from collections.abc import Callable
from math import inf

from gossipgroups.protocol.batching.schedule import BatchSchedule

MAX_DEFERRED_BATCHES = 5
"""Maximum number of batch intervals for which an update waits for its group to converge."""
_RELEASED = -inf
"""Stands for the end of a group's deferral once the gate has released its updates."""

Member = tuple[str, str]
"""A group and a member id."""
IsHeld = Callable[[str], bool]
"""Tells whether the gate holds the changes to a group."""


def holds_nothing(group: str) -> bool:
    """The `IsHeld` of an open gate."""
    return False


class DelayedUpdates:
    """Tracks the members with unwritten capabilities, and the operations that are waiting for them."""

    def __init__(self, schedule: BatchSchedule, has_converged: Callable[[str], bool]) -> None:
        self._schedule = schedule
        self._has_converged = has_converged
        self._numbers: dict[Member, list[int]] = {}
        self._defer_until: dict[str, float] = {}
        """When each group's queued updates stop waiting for it to converge, or `_RELEASED`."""
        self._held: set[str] = set()
        """The groups whose updates wait for the gate."""
        self.deadline: float = inf
        """The time of the next batch, or infinity if no update is queued."""
        self.made: int = 0
        """Number of batches written by this node."""

    def delays(self, now: float) -> bool:
        """Return whether a new update must wait for a batch."""
        return self._schedule.is_on(now)

    def add(
        self, group: str, member: str, number: int, now: float, max_deferral: float | None = None
    ) -> None:
        """Queue an update for the next batch."""
        if not self._numbers:
            self.deadline = self._schedule.next(now)
        if max_deferral and not self._schedule.may_defer_renewal(max_deferral, now):
            max_deferral = 0.0
        seconds = min(
            MAX_DEFERRED_BATCHES * self._schedule.interval, inf if max_deferral is None else max_deferral
        )
        self._defer_until[group] = min(self._defer_until.get(group, inf), now + seconds)
        self._numbers.setdefault((group, member), []).append(number)

    def has(self, group: str | None, before: int) -> bool:
        """Return whether `group`, or any group if `None`, has an update older than operation `before`."""
        return any(
            group in (None, queued_group) and numbers[0] < before
            for (queued_group, _), numbers in self._numbers.items()
        )

    def take(self, now: float, is_held: IsHeld = holds_nothing) -> dict[Member, list[int]]:
        """Remove and return the updates that are due.

        Updates to a group that has not converged are deferred for a limited number of batches. Those that the
        gate has released go with the next batch, even if it has closed again.
        """
        held = {group for group, until in self._defer_until.items() if until != _RELEASED and is_held(group)}
        if released := self._held.intersection(self._defer_until) - held:
            self._defer_until |= dict.fromkeys(released, _RELEASED)
            if not self.delays(now):  # there is no batch to wait for
                self.deadline = now
        self._held = held
        if self.deadline > now:
            return {}
        due = {
            group
            for group, until in self._defer_until.items()
            if group not in held and (until <= now or self._has_converged(group))
        }
        return self._take_batch(due, now)

    def _take_batch(self, groups: set[str], now: float) -> dict[Member, list[int]]:
        """Remove and return the updates to these groups, and schedule the next batch for the others."""
        taken = {
            (group, member): numbers for (group, member), numbers in self._numbers.items() if group in groups
        }
        self._numbers = {member: numbers for member, numbers in self._numbers.items() if member not in taken}
        self._defer_until = {
            group: until for group, until in self._defer_until.items() if group not in groups
        }
        self.deadline = self._schedule.next(now) if self._numbers else inf
        if taken:
            self.made += 1
        return taken

    def remove(self, group: str, member: str) -> list[int]:
        """Remove one member's updates, and return their operation numbers."""
        numbers = self._numbers.pop((group, member), [])
        if not self._numbers:
            self._defer_until, self.deadline = {}, inf
        return numbers

    def clear(self) -> list[int]:
        """Remove all updates, and return their operation numbers."""
        numbers = [number for queued in self._numbers.values() for number in queued]
        self._numbers, self._defer_until, self.deadline = {}, {}, inf
        return numbers
