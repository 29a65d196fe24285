"""Shortens a failing schedule to a part that fails in the same way.

Two schedules fail in the same way if they break the same invariant, or if the code raises the same type of
error. First, steps are left out: half of them at once, then a quarter, and so on down to single steps. Then
places are left out that no step names. This is repeated until every step is needed, or `ATTEMPTS` schedules
have run.
"""

from __future__ import annotations

from dataclasses import replace

from gossipgroups.errors import InvalidValue
from sims.invariants import Broken
from sims.schedules.schedule import Schedule, failure

ATTEMPTS = 600


def kind_of(error: Exception | None) -> str | None:
    """The name of the broken invariant, or the type of the error. Failures of one kind have the same."""
    if error is None:
        return None
    return error.invariant if isinstance(error, Broken) else type(error).__name__


class _Search:
    def __init__(self, schedule: Schedule, attempts: int) -> None:
        self.best = schedule
        self._kind = kind_of(failure(schedule))
        self._left = attempts

    @property
    def may_go_on(self) -> bool:
        return self._kind is not None and self._left > 0

    def fails(self, schedule: Schedule) -> bool:
        """Run a smaller schedule. If it fails in the same way, make it the best one, and return true."""
        self._left -= 1
        if not self.may_go_on or kind_of(failure(schedule)) != self._kind:
            return False
        self.best = schedule
        return True


def shrink(schedule: Schedule, attempts: int = ATTEMPTS) -> Schedule:
    """Return the smallest part found that fails in the same way, after `attempts` runs at most.

    A schedule that does not fail is returned unchanged.
    """
    search = _Search(schedule, attempts)
    before = None
    while before != search.best and search.may_go_on:
        before = search.best
        _fewer_steps(search)
        _fewer_places(search)
    return search.best


def _fewer_steps(search: _Search) -> None:
    size = len(search.best.steps)
    while size:
        at = 0
        while at < len(search.best.steps) and search.may_go_on:
            steps = search.best.steps
            if not search.fails(replace(search.best, steps=steps[:at] + steps[at + size :])):
                at += size
        size //= 2


def _fewer_places(search: _Search) -> None:
    nodes = search.best.nodes
    for fewer in dict.fromkeys((2, 3, nodes // 2, nodes - 1)):
        if 1 < fewer < search.best.nodes:
            try:
                smaller = replace(search.best, nodes=fewer, up=min(search.best.up, fewer))
            except InvalidValue:
                continue  # a step names a place that would be gone
            if search.fails(smaller):
                return
