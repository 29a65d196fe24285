"""Decides how long a node waits for its application to take a grant, and when others should go first.

The wait doubles after each miss, so that a job starts even if every member's event loop is slow. A shard is
idle meanwhile, so a node whose loop is the only slow one *stands back* before its wait becomes long: it takes
a penalty, and so gains only the shards for which no other member has room.

The wait begins at 1 s, and grows up to an hour. A node stands back after three misses in a row, if no other
caller has missed a grant meanwhile. It stops standing back when any of these happens:

- It starts a shard.
- Another member gives a shard back, which shows that this member is not the only slow one.
- Its loop recovers, by passing a trial of 4 s. The node wakes the loop every second. If any response takes
  4 s or more, the loop counts as blocked, and the trial begins again.

After a recovery, the loop gets 4 s to start the next shard, however far the wait had doubled. If it takes
longer, the node stands back again at once. The next trial then lasts 16 s, and every later one 64 s. A
successful start resets the wait to 1 s, and the trial to 4 s.
"""

from collections.abc import Collection
from math import inf

from gossipgroups.jobs.rules.probation import GROWTH
from gossipgroups.jobs.rules.record import MAX_HOLD, Participant
from gossipgroups.protocol.backoff import backoff
from gossipgroups.protocol.ids import NodeId

TAKE_TIMEOUT, MAX_TAKE_TIMEOUT = 1.0, 3600.0
"""The range of the time, in seconds, in which the application must take a grant."""
TOLERATED_MISSES = 3
TOLERATED_DELAY = backoff(TOLERATED_MISSES - 1, initial=TAKE_TIMEOUT, maximum=MAX_TAKE_TIMEOUT)
"""The longest wait, in seconds, for a shard that another member could start."""
POLL_INTERVAL = 1.0
"""Seconds between the wakeups with which a node that stands back measures its application's delay."""


class Recovery:
    """Polls an application until it has run for a number of seconds without a long delay."""

    def __init__(self, seconds: float, now: float) -> None:
        self.is_complete = False
        self.poll_at = now
        self._seconds = seconds
        self._late_at = now
        self._asked_at = now
        """The time of the oldest poll that may be unanswered."""

    def poll(self, responded_at: float, now: float) -> None:
        """Judge the earlier polls by the application's latest response. The caller then wakes it again."""
        self.poll_at = now + POLL_INTERVAL
        if responded_at >= self._asked_at:
            self._asked_at = now
            self.is_complete = responded_at - self._late_at >= self._seconds
        elif now - self._asked_at >= TOLERATED_DELAY:
            self._late_at = now


class Patience:
    """The grants of one job that this node's application has missed since it last took one."""

    def __init__(self) -> None:
        self.deadline = inf
        self.must_poll = False
        """Whether the application must be woken after the last `step`."""
        self._misses = 0
        self._slow_peers: set[NodeId] = set()
        """The candidates that have been unresponsive at some time since the first of these misses."""
        self._recovery: Recovery | None = None

    @property
    def stands_back(self) -> bool:
        """Whether other members should gain shards first."""
        return self._recovery is not None and not self._recovery.is_complete

    @property
    def timeout(self) -> float:
        """Seconds in which the application must take its next grant."""
        if self._recovery is not None and self._recovery.is_complete:
            return TOLERATED_DELAY
        return backoff(self._misses, initial=TAKE_TIMEOUT, maximum=MAX_TAKE_TIMEOUT)

    def add_miss(self) -> None:
        """Record that a grant was taken back."""
        self._misses += 1
        self._recovery = None

    def step(self, others: Collection[Participant], responded_at: float, now: float) -> None:
        """Begin, continue or end standing back, given when the application last looked for grants."""
        self.deadline, self.must_poll = inf, False
        if not self._misses:
            return
        peers = {other.node_id: other.claim for other in others if other.claim.is_candidate}
        self._slow_peers &= peers.keys()
        self._slow_peers |= {node_id for node_id, claim in peers.items() if claim.is_unresponsive}
        is_only_slow_member = bool(peers) and not self._slow_peers
        if is_only_slow_member and self._misses >= TOLERATED_MISSES:
            self._await_recovery(responded_at, now)
        else:
            self._recovery = None

    def _await_recovery(self, responded_at: float, now: float) -> None:
        if self._recovery is None:
            # The first is short, because a process may only have been slow to start up.
            relapses = self._misses - TOLERATED_MISSES
            seconds = backoff(relapses, initial=TOLERATED_DELAY, maximum=MAX_HOLD, factor=GROWTH)
            self._recovery = Recovery(seconds, now)
        if self.stands_back:
            self.must_poll = now >= self._recovery.poll_at
            if self.must_poll:
                self._recovery.poll(responded_at, now)
            self.deadline = self._recovery.poll_at
