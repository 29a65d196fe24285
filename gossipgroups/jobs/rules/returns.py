"""Ends the calls that wait for a single job when it has returned.

The owner *announces* the return: it keeps its claim, with `has_returned`, until the other callers have seen
it. Its own call ends only then, so that its process may exit at once. A waiting call ends when it sees a
peer's claim show a new return.

A call that began after the run runs the job again, because it may come from a new revision, whose migration
must not be skipped.
"""

from collections.abc import Collection
from math import inf

from gossipgroups.jobs.rules.record import Participant
from gossipgroups.protocol.ids import NodeId

READING_TIME = 1.0
"""Seconds for which a converged announcement stays, because a node may pace its steps."""
MAX_ANNOUNCEMENT = 10.0
"""Seconds after which an announcement ends even if it has not converged."""
START_NEWS_TIME = 1.5
"""Seconds within which peers learn that a claimed job has started. Its owner delays that news by 0.5 s."""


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
