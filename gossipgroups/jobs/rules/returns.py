"""Ends the calls that wait for a single job when it has returned.

The owner *announces* the return: it keeps its claim, with `has_returned`, until the other callers have seen
it. Its own call ends only then, so that its process may exit at once. A waiting call ends when it sees a
peer's claim show a new return.

A call that began after the run runs the job again, because it may come from a new revision, whose migration
must not be skipped.

Loops that are out of step would then each run it. So an owner whose own calls come after even pauses
*reserves* the job: it keeps that claim until its next call is overdue. The other loops wait, and return with
its next run. Calls on demand have uneven pauses, and so rarely make anybody wait.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from gossipgroups.jobs.rules.clashes import clash
from gossipgroups.jobs.rules.record import Claim, Participant
from gossipgroups.protocol.ids import NodeId

READING_TIME = 1.0
"""Seconds for which a converged announcement stays, because a node may pace its steps."""
MAX_ANNOUNCEMENT = 10.0
"""Seconds after which an announcement ends even if it has not converged."""
START_NEWS_TIME = 1.5
"""Seconds within which peers learn that a claimed job has started. Its owner delays that news by 0.5 s."""
MAX_SPREADS = {2: 1.25, 3: 1.5, 4: 2.0, 5: 2.5, 6: 3.0}
"""By the number of known pauses, the highest ratio of a loop's longest to its shortest.

Calls at random times pass with a chance of 11% for two pauses, and of 2 to 4% for more.
"""
EXACT_SPREAD = 1.1
"""The same ratio for the last three pauses of a loop without jitter."""
SCHEDULING_NOISE = 0.25
"""Seconds by which a busy process may be late to call."""
RESERVED_PAUSES = 1.25
"""A reservation's length, in longest pauses. If it is too short, a waiting loop merely takes over."""


class Announcement:
    """The owner's wait for the other callers. `version` is that of its last claim before the return."""

    def __init__(self, version: int, now: float) -> None:
        self.ends_at = now + MAX_ANNOUNCEMENT
        self._version = version

    def step(self, others: Collection[Participant], converged: int, now: float) -> None:
        """Update `ends_at`, given the latest version of this node's claim that has converged."""
        has_suspects = any(other.is_suspect for other in others)  # convergence does not wait for them
        if not others:
            self.ends_at = now
        elif converged > self._version and not has_suspects:
            # Those that remain have called again, or only after the return.
            self.ends_at = min(self.ends_at, now + READING_TIME)


class ReturnWatch:
    """Detects the return of a run that began after one of this node's calls.

    A run begins only when its claim has converged, so a call that comes later finds the claim at its first
    look. That claim may still say that it waits, but not for longer than `START_NEWS_TIME`.
    """

    def __init__(self) -> None:
        self._first_look = inf
        self._returns: dict[NodeId, int | None] = {}
        """For each peer, the return that it shows and that has not ended the call, if any."""
        self._earlier_runs: set[NodeId] = set()
        """The peers whose present run may have begun before the call."""
        self._earlier_claims: set[NodeId] = set()
        """Those that have been waiting to start since the first look."""

    def sees_return(self, others: Collection[Participant], now: float) -> bool:
        """Read the current claims, and return whether one announces a return that the call waited for."""
        if self._first_look == inf:
            self._first_look, self._earlier_claims = now, {one.node_id for one in others if one.claim.waiting}
        elif now >= self._first_look + START_NEWS_TIME:
            self._earlier_claims = set()
        before, doubtful = self._returns, self._earlier_runs | self._earlier_claims
        self._returns, self._earlier_runs = {}, set()
        for node_id, claim in ((one.node_id, one.claim) for one in others):
            shown = self._returns[node_id] = claim.last_return if claim.has_returned else None
            # A peer that appears later may only be slow to show up, as after a partition.
            if node_id in before and node_id not in doubtful:
                if shown not in (None, before[node_id]):
                    return True
            elif claim.running and shown is None:
                self._earlier_runs.add(node_id)
            if not claim.waiting:
                self._earlier_claims.discard(node_id)
        return False


class Pauses:
    """The latest times between the return of a job's calls on this node and its next call."""

    __slots__ = ("_pauses", "_returned_at")

    def __init__(self) -> None:
        self._pauses: tuple[float, ...] = ()
        self._returned_at: float | None = None

    @property
    def is_empty(self) -> bool:
        """Whether no call has returned yet."""
        return self._returned_at is None and not self._pauses

    def note_return(self, now: float) -> None:
        """Begin a pause, whichever node ran the job."""
        self._returned_at = now

    def note_call(self, now: float) -> None:
        """End the pause, if the previous call returned."""
        if self._returned_at is not None:
            self._pauses = (*self._pauses, now - self._returned_at)[-max(MAX_SPREADS) :]
            self._returned_at = None

    @property
    def reservation(self) -> float:
        """Seconds within which a loop will call again, or 0 if the calls do not look like a loop."""
        count = len(self._pauses)
        if count < min(MAX_SPREADS):
            return 0.0
        # The second test recognises a loop soon after a delay, or a change of its period.
        for pauses, spread in (self._pauses, MAX_SPREADS[count]), (self._pauses[-3:], EXACT_SPREAD):
            if max(pauses) <= spread * min(pauses) + SCHEDULING_NOISE:
                return RESERVED_PAUSES * max(pauses) + SCHEDULING_NOISE
        return 0.0


class Returns:
    """Keeps this node's claim on a job that has returned here: first to announce, and then to reserve it."""

    def __init__(self) -> None:
        self.pauses = Pauses()
        self._announcement: Announcement | None = None
        self._reserved_until: float | None = None

    @property
    def is_announcing(self) -> bool:
        """Whether the call that ran the job must still wait for the other callers."""
        return self._announcement is not None

    @property
    def keeps_claim(self) -> bool:
        """Whether the claim is kept although the job has returned."""
        return self.deadline < inf

    @property
    def deadline(self) -> float:
        """When the announcement or the reservation ends."""
        if self._announcement is not None:
            return self._announcement.ends_at
        return inf if self._reserved_until is None else self._reserved_until

    def note_call(self, now: float) -> None:
        """End a pause, and the reservation that has waited for this call."""
        self._reserved_until = None
        self.pauses.note_call(now)

    def announce(self, version: int, now: float) -> None:
        """Begin to tell the other callers. `version` is that of the last claim before the return."""
        self._announcement = Announcement(version, now)

    def give_up(self) -> None:
        """End the announcement or the reservation."""
        self._announcement = self._reserved_until = None

    def step(
        self, own: Claim, others: Collection[Participant], converged: int, now: float, *, has_next_call: bool
    ) -> None:
        """Pass from the announcement to a reservation if the calls are those of a loop, and end either."""
        if self._announcement is not None:
            self._announcement.step(others, converged, now)
            if now < self._announcement.ends_at:
                return
            self.give_up()
            if not has_next_call:
                self.pauses.note_return(now)
                self._reserved_until = now + self.pauses.reservation
        # Another function's call would never return with this loop's runs.
        if self.keeps_claim and (
            now >= self.deadline or any(clash(own.fingerprint, one.claim.fingerprint) for one in others)
        ):
            self.give_up()
