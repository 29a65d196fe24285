"""Follows each application's view of the group, and attributes every callback to its cause.

A view is correct if it holds exactly the running members on the observer's side of all cuts. Paused members
may be present or absent, unless they never resume. Sets of slots are bitmaps, so that checking a view after
each callback is cheap.
"""

from array import array
from bisect import bisect_right
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from math import inf
from typing import Literal, NamedTuple

from gossipgroups.cli.simulate.figures import Figures
from gossipgroups.cli.simulate.scenario import DOWN, OF_LINKS, SUSPENDED, Outage, Scenario

State = Literal["correct", "partitioned", "stale", "incomplete", "paused", "down"]
"""`partitioned` is correct for one side of a cut. `stale` holds unreachable members, and `incomplete` lacks
reachable ones.
"""
Listener = Callable[[float, int, State, int], None]
"""Receives the time, a slot, its state and the size of its view, whenever these may have changed."""


class Cause(NamedTuple):
    """An outage, with the index of its phase."""

    phase: int
    outage: Outage


def _by_start(cause: Cause) -> tuple[float, int]:
    return cause.outage.start, cause.phase


def _by_end(cause: Cause) -> tuple[float, int]:
    return cause.outage.end, cause.phase


def _contains(bitmap: int, slot: int) -> bool:
    return bool(bitmap >> slot & 1)


def _bitmap(slots: Iterable[int]) -> int:
    return sum(1 << slot for slot in slots)


class Views:
    """Consumes the callbacks of a simulated or real run, in time order.

    Unless `everyone_joins`, a node belongs in the views only from the first report of its join.
    """

    def __init__(
        self, scenario: Scenario, listener: Listener | None = None, *, everyone_joins: bool = True
    ) -> None:
        self.figures: defaultdict[tuple[int, bool], Figures] = defaultdict(Figures)
        """By phase index, and by whether the phase affects the observer."""
        slots = range(scenario.slots)
        self._listener = listener
        self._grace = scenario.warm_up
        self._starts = [phase.start for phase in scenario.phases]
        self._affected = [phase.slots for phase in scenario.phases]
        self._changes = deque(scenario.changes())
        self._outages: list[list[Cause]] = [[] for _ in slots]
        """The outages that can hide each slot, or make it lose packets."""
        for index, phase in enumerate(scenario.phases):
            for outage in phase.outages:
                for slot in slots if outage.kind == "cut" else outage.slots:
                    self._outages[slot].append(Cause(index, outage))
        self._everyone = self._down = _bitmap(slots)
        self._exited = 0
        """Nodes without a running program. Unless an outage is the cause, views may still hold them."""
        self._outsiders = 0 if everyone_joins else self._everyone
        """Nodes that have not joined the group, or have chosen to leave it."""
        self._paused = 0
        self._never_resuming = 0
        self._cuts: list[int] = []
        self._views = [0 for _ in slots]
        self._reachable = [0 for _ in slots]
        self._flips = [array("d") for _ in slots]
        """The times at which each view became wrong and correct, alternately."""
        never = array("d", [-inf]) * scenario.slots
        self._left_at: defaultdict[int, array[float]] = defaultdict(lambda: never[:])
        self._explained_at: defaultdict[int, array[float]] = defaultdict(lambda: never[:])
        """By observer and subject, the last join or false leave. Earlier outages explain no further join."""

    def advance(self, now: float) -> None:
        """Apply the scenario's changes up to this time."""
        while self._changes and self._changes[0].time <= now:
            time = self._changes[0].time
            while self._changes and self._changes[0].time == time:
                change = self._changes.popleft()
                self._apply(change.outage, change.is_start)
                if change.outage.end == inf and change.outage.kind not in OF_LINKS:
                    self._never_resuming |= self._paused & _bitmap(change.outage.slots)
            for slot in range(len(self._views)):
                reachable = self._everyone & ~self._down & ~self._never_resuming
                for cut in self._cuts:
                    reachable &= cut if cut >> slot & 1 else ~cut
                self._reachable[slot] = reachable
                self._check(time, slot)

    def _apply(self, outage: Outage, is_start: bool) -> None:
        bitmap = _bitmap(outage.slots)
        if outage.kind == "cut":
            (self._cuts.append if is_start else self._cuts.remove)(bitmap)
        elif outage.kind in SUSPENDED:
            self._paused ^= bitmap
        elif outage.kind in DOWN:
            self._down ^= bitmap
            for slot in outage.slots:
                self._views[slot] = 0

    def set_running(self, now: float, slot: int, *, is_running: bool) -> None:
        """Record that a node's program started or ended, which it may do at other times than its outages."""
        self.advance(now)
        bit, previous = 1 << slot, self._exited
        self._exited = previous & ~bit if is_running else previous | bit
        self._views[slot] = 0
        if self._exited != previous and not self._down & bit:
            self._check_all(now)

    def callback(
        self,
        now: float,
        observer: int,
        subject: int,
        *,
        joined: bool,
        converged: bool,
        is_voluntary: bool = False,
    ) -> None:
        """Record a join or leave callback. `is_voluntary` means that a program asked for the leave."""
        self.advance(now)
        if _contains(self._down, observer) or joined == _contains(self._views[observer], subject):
            return
        self._views[observer] ^= 1 << subject
        if joined:
            figures = self._record_join(now, observer, subject)
        else:
            figures = self._record_leave(now, observer, subject, is_voluntary=is_voluntary)
        self._check(now, observer)
        figures.callbacks += 1
        if not converged:
            figures.unconverged += 1

    def _record_join(self, now: float, observer: int, subject: int) -> Figures:
        """Record a join, and return the figures of the phase that caused it."""
        cause = self._join_cause(now, observer, subject)
        self._explained_at[observer][subject] = now
        self._set_outsider(now, subject, is_outsider=False)
        figures = self._figures_for(cause, now, observer, subject)
        if cause is not None:
            figures.joins.add(now - cause.outage.end)
        return figures

    def _record_leave(self, now: float, observer: int, subject: int, *, is_voluntary: bool) -> Figures:
        """Record a leave, and return the figures of the phase that caused it."""
        cause = self._leave_cause(now, observer, subject)
        self._left_at[observer][subject] = now
        figures = self._figures_for(cause, now, observer, subject)
        if cause is not None:
            figures.leaves.add(now - cause.outage.start)
            if now >= cause.outage.end:
                figures.late_leaves += 1
            is_eviction = cause.outage.kind not in DOWN
        else:
            self._explained_at[observer][subject] = now
            is_intended = is_voluntary or _contains(self._exited, subject)
            if is_intended:
                self._set_outsider(now, subject, is_outsider=True)
            else:
                figures.false_leaves += 1
            is_eviction = not is_intended
        if is_eviction and not _contains(self._down, subject):
            figures.evicted.add(subject)
        return figures

    def _set_outsider(self, now: float, slot: int, *, is_outsider: bool) -> None:
        if is_outsider != _contains(self._outsiders, slot):
            self._outsiders ^= 1 << slot
            self._check_all(now)

    def _figures_for(self, cause: Cause | None, now: float, observer: int, subject: int) -> Figures:
        phase = self._phase_without_cause(now, observer, subject) if cause is None else cause.phase
        return self.figures[phase, observer in self._affected[phase]]

    def _phase_without_cause(self, now: float, observer: int, subject: int) -> int:
        """Return the phase of a loss on the link between two nodes, or else the one that started last."""
        lossy = (
            phase
            for phase, outage in (*self._outages[observer], *self._outages[subject])
            if outage.kind == "lossy" and outage.start <= now < outage.end
        )
        return max(lossy, default=bisect_right(self._starts, now) - 1)

    def _leave_cause(self, now: float, observer: int, subject: int) -> Cause | None:
        """Return the outage that explains a leave, which may arrive after its end."""
        last_leave = self._left_at[observer][subject]
        last_join = self._explained_at[observer][subject]
        ongoing, ended = [], []
        for cause in self._outages[subject]:
            outage = cause.outage
            if -inf < outage.start <= now and outage.hides(subject, observer):
                if now < outage.end:
                    ongoing.append(cause)
                elif last_leave < outage.start and last_join < outage.end and now < outage.end + self._grace:
                    ended.append(cause)
        return min(ongoing, key=_by_start) if ongoing else max(ended, key=_by_start, default=None)

    def _join_cause(self, now: float, observer: int, subject: int) -> Cause | None:
        """Return the last outage that kept the subject out of the observer's view."""
        since = self._explained_at[observer][subject]
        causes = [cause for cause in self._outages[subject] if cause.outage.hides(subject, observer)]
        causes += [cause for cause in self._outages[observer] if cause.outage.kind in DOWN]
        return max((cause for cause in causes if since < cause.outage.end <= now), key=_by_end, default=None)

    def _check_all(self, now: float) -> None:
        for slot in range(len(self._views)):
            self._check(now, slot)

    def _check(self, now: float, slot: int) -> None:
        state = self._state(slot)
        is_wrong = state in ("stale", "incomplete")
        was_wrong = len(self._flips[slot]) % 2 == 1
        if is_wrong != was_wrong:
            self._flips[slot].append(now)
        if self._listener is not None:
            self._listener(now, slot, state, self._views[slot].bit_count())

    def _state(self, slot: int) -> State:
        if (self._down | self._exited) >> slot & 1:
            return "down"
        if self._paused >> slot & 1:
            return "paused"
        view, reachable = self._views[slot], self._reachable[slot]
        if reachable & ~view & ~(self._paused | self._exited | self._outsiders):
            return "incomplete"
        if view & ~reachable:
            return "stale"
        return "correct" if reachable | self._down | self._never_resuming == self._everyone else "partitioned"

    def correct_at(self, slot: int, since: float, until: float) -> float:
        """Return when the view's last error between two times ended: `since` if none, infinity if never."""
        flips = [*self._flips[slot], inf]
        ends = (end for start, end in zip(flips[::2], flips[1::2], strict=False) if start < until)
        return max([since, *ends])
