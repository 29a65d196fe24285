"""Shrinks a failing schedule by delta debugging.

Two failures are equivalent if they violate the same invariant or raise the same exception type. The shrinker
removes the past or parts of it, then chunks of steps, halving the chunk size down to one, and then unused
slots. It repeats until it makes no progress or has run `ATTEMPTS` schedules.
"""

from dataclasses import fields, replace

from gossipgroups.errors import InvalidValue
from sims.ageing.past import NO_PAST, Past
from sims.invariants import Broken
from sims.schedules.schedule import Schedule, failure

ATTEMPTS = 600


def kind_of(error: Exception | None) -> str | None:
    """Classify a failure by the violated invariant or, failing that, the exception type."""
    if error is None:
        return None
    return error.invariant if isinstance(error, Broken) else type(error).__name__


class _Search:
    def __init__(self, schedule: Schedule, attempts: int) -> None:
        self.best = schedule
        self._kind = kind_of(failure(schedule))
        self._attempts_left = attempts

    @property
    def can_continue(self) -> bool:
        return self._kind is not None and self._attempts_left > 0

    def fails(self, schedule: Schedule) -> bool:
        """Return whether a candidate reproduces the failure, and keep it if so."""
        self._attempts_left -= 1
        if not self.can_continue or kind_of(failure(schedule)) != self._kind:
            return False
        self.best = schedule
        return True


def shrink(schedule: Schedule, attempts: int = ATTEMPTS) -> Schedule:
    """Return the smallest schedule with an equivalent failure found within `attempts` runs.

    A schedule that does not fail is returned unchanged.
    """
    search = _Search(schedule, attempts)
    before = None
    while before != search.best and search.can_continue:
        before = search.best
        _remove_past(search)
        _remove_steps(search)
        _remove_slots(search)
    return search.best


def _remove_past(search: _Search) -> None:
    if not search.best.past or search.fails(replace(search.best, past=NO_PAST)):
        return
    for field in fields(Past):
        simpler = replace(search.best.past, **{field.name: getattr(NO_PAST, field.name)})
        if simpler != search.best.past:
            search.fails(replace(search.best, past=simpler))


def _remove_steps(search: _Search) -> None:
    size = len(search.best.steps)
    while size:
        index = 0
        while index < len(search.best.steps) and search.can_continue:
            steps = search.best.steps
            if not search.fails(replace(search.best, steps=steps[:index] + steps[index + size :])):
                index += size
        size //= 2


def _remove_slots(search: _Search) -> None:
    nodes = search.best.nodes
    for fewer in dict.fromkeys((2, 3, nodes // 2, nodes - 1)):
        if 1 < fewer < search.best.nodes:
            try:
                smaller = replace(search.best, nodes=fewer, up=min(search.best.up, fewer))
            except InvalidValue:
                continue  # a step refers to a slot that would be removed
            if search.fails(smaller):
                return
