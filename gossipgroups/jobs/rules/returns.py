"""Ends the calls that wait for a single job when it has returned.

The owner *announces* the return: it keeps its claim, with `has_returned`, until the other callers have seen
it. Its own call ends only then, so that its process may exit at once. A waiting call ends when it sees a
peer's claim change to `has_returned`.

Nothing is remembered afterwards. A later call runs the job again, because it may come from a new revision,
whose migration must not be skipped.
"""

from __future__ import annotations

from collections.abc import Collection

from gossipgroups.jobs.rules.record import Participant
from gossipgroups.protocol.ids import NodeId

READING_TIME = 1.0
"""Seconds for which a converged announcement stays, because a node may pace its steps."""
MAX_ANNOUNCEMENT = 10.0
"""Seconds after which an announcement ends even if it has not converged."""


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
    """Detects the returns that happen while this node's calls wait."""

    def __init__(self) -> None:
        self._unfinished: set[NodeId] = set()
        """The peers that were seen before they announced a return."""

    def sees_return(self, others: Collection[Participant]) -> bool:
        """Read the current claims, and return whether one announces a return that the calls waited for."""
        returned = {other.node_id for other in others if other.claim.has_returned}
        earlier = returned - self._unfinished
        self._unfinished = {other.node_id for other in others} - earlier
        return returned != earlier
