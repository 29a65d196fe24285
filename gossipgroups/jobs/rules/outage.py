"""Keeps the shards spread through an outage in which they all raise, and restarts them together after it.

Penalties end at different times. The first member without one would get every shard that waits for a retry
elsewhere, and keep it for minutes. So a node that has a penalty, like some peer, while no shard runs anywhere
keeps that penalty. Each member then retries only its own share.

The outage is over when any run on any member has passed its trial. The exceptions then say nothing about this
node, so its backoffs end at once, and its penalty a little later.
"""

from collections.abc import Collection
from math import inf

from gossipgroups.jobs.rules.record import Participant, Shards, shards_in
from gossipgroups.protocol.ids import NodeId

NEWS_TIME = 2.0
"""Seconds for which the penalty outlasts the outage, so that the others have started their shares first."""


class Outage:
    """One node's view of an outage of a sharded job."""

    def __init__(self) -> None:
        self.penalty = 0
        """The node's latest penalty, for as long as it must keep that."""
        self.deadline = inf
        self._is_over = False
        self._runs: dict[tuple[NodeId | None, int], float] = {}
        """When each run was first seen."""

    def step(
        self, others: Collection[Participant], running: Shards, penalty: int, trial: float, now: float
    ) -> bool:
        """Return whether the outage has just ended. The other arguments describe this node."""
        if self._is_over:
            if now >= self.deadline:
                self.penalty, self.deadline, self._is_over = 0, inf, False
            return False
        if not (self.penalty or (penalty and not running and _do_peers_fail(others))):
            return False
        self.penalty = penalty or self.penalty
        held = [(None, running), *((one.node_id, one.claim.running) for one in others if not one.is_suspect)]
        runs = ((node_id, shard) for node_id, shards in held for shard in shards_in(shards))
        self._runs = {run: self._runs.get(run, now) for run in runs}
        self.deadline = min(self._runs.values(), default=inf) + trial
        if now >= self.deadline:
            self.deadline, self._is_over, self._runs = now + NEWS_TIME, True, {}
        return self._is_over


def _do_peers_fail(others: Collection[Participant]) -> bool:
    claims = [other.claim for other in others if not other.is_suspect]
    return any(claim.penalty for claim in claims) and not any(claim.running for claim in claims)
