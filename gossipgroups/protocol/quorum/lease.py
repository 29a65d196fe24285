"""Lets a node keep its runs for as long as all workers, or half of the voters, answer it.

The lease lasts for `LEASE_PERIODS` from the pings that they have acked, directly or through a relay. A busy
report counts as an ack, because the peer's kernel has answered.

A successor waits in real time, whereas the node's clock omits stalls. Each stall therefore moves all times of
the lease back by its length.

A process that has held the GIL has kept its claims, so it must not cancel its runs before it has asked. The
lease therefore never ends until `GRACE_PERIODS` after the first pings that could renew it. Those go out at
the age of `RENEW_PERIODS`, so only a stall of over five periods makes the lease any longer.

Regular probes renew the lease in an idle cluster, so that it costs no traffic. A few consecutive ones stand
for all voters while nearly none is silent, because a partition would fail some of them, and soon cause
suspicions. Otherwise the node pings the voters.
"""

from collections import deque
from collections.abc import Callable, Iterable
from math import inf

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.quorum.standing import Tally

LEASE_PERIODS = 12
"""Probe periods for which acks let a node keep its runs."""
RENEW_PERIODS = 5
"""The age of a lease at which the node pings voters. Regular probes renew it before that."""
RETRY_PERIODS, LAPSED_RETRY_PERIODS = 0.5, 2
"""Probe periods between those pings, before and after the end of the lease."""
GRACE_PERIODS = 2
"""Probe periods that the voters have at least to answer."""
NEXT_TURN = 1e-6
"""A delay, in seconds, that ends in the node's next turn."""
STREAK = 3
"""Consecutive regular probes whose acks stand for all voters."""
MAX_SILENT_SHARE = 1 / 8
"""The share of silent voters from which on they do not."""
SPARE_PINGS = 2

type Ackers = list[NodeId]
"""The nodes of one host or machine, any of which can ack for it. The first is the most likely to answer."""


class Lease:
    """One node's lease. Times are in seconds on the node's clock."""

    def __init__(self, probe_period: float, ping: Callable[[NodeId, float], None]) -> None:
        self._period = probe_period
        self._ping = ping
        self._begun_at = -inf
        self._ping_at = -inf
        """The earliest time of the next pings."""
        self._asked_at = inf
        """When it first pinged voters since the last renewal."""
        self._grace_ends_at = inf
        """It is set in the turn after `_asked_at`, because the process may stall before the pings leave."""
        self._acked_at: dict[NodeId, float] = {}
        """When the latest ping that each node has acked was sent."""
        self._streak: deque[float] = deque(maxlen=STREAK)
        self._trusts_streak = False
        self._needs_acks = False

    @property
    def renewed_at(self) -> float:
        """When the pings of the last renewal were sent."""
        return self._begun_at

    def is_valid(self, now: float) -> bool:
        """Return whether the node may keep its runs."""
        return not self._needs_acks or now < self._ends_at

    def is_due(self, now: float) -> bool:
        """Return whether the node waits for acks."""
        return self._needs_acks and now >= self._renew_at

    def next_step(self, now: float) -> float:
        """Return when `step` must be called even if no ack arrives."""
        if not self._needs_acks:
            return inf
        has_just_asked = self._asked_at < inf and self._grace_ends_at == inf
        if has_just_asked:
            return self._asked_at + NEXT_TURN
        ping_at = max(self._renew_at, self._ping_at)
        return min(ping_at, self._ends_at) if now < self._ends_at else ping_at

    def begin(self) -> None:
        """Let a node that has made its first call ask its voters."""
        self._needs_acks = True
        self._end_round()

    def end(self) -> None:
        """Stop renewing, because the node has no jobs."""
        self._begun_at, self._needs_acks = -inf, False

    def on_probe(self, target: NodeId, sent_at: float, *, is_regular: bool, is_acked: bool) -> None:
        """Record the end of a probe. `sent_at` has been moved back by the stalls since then."""
        if not is_acked:
            self._streak.clear()
            return
        self._acked_at[target] = max(sent_at, self._acked_at.get(target, -inf))
        if is_regular:
            self._streak.append(sent_at)
            if self._trusts_streak and len(self._streak) == STREAK:
                self._renew(self._streak[0])

    def on_stall(self, seconds: float) -> None:
        """Count a stall, which the node's clock omits."""
        self._begun_at -= seconds
        self._ping_at -= seconds
        self._asked_at -= seconds
        self._grace_ends_at -= seconds
        self._acked_at = {node_id: sent_at - seconds for node_id, sent_at in self._acked_at.items()}
        self._streak = deque((sent_at - seconds for sent_at in self._streak), maxlen=STREAK)

    def forget(self, node_id: NodeId) -> None:
        """Drop a node that is no longer live."""
        self._acked_at.pop(node_id, None)

    def count(self, tally: Tally, has_remote_worker: bool, now: float) -> None:
        """Decide whether the lease depends on acks. `has_remote_worker` covers the absent workers too."""
        if not self._needs_acks:
            self._renew(now)
        self._needs_acks = has_remote_worker and _needed(tally) > 0
        self._trusts_streak = tally.voters - tally.reached < MAX_SILENT_SHARE * tally.voters

    def step(self, tally: Tally, hosts: list[Ackers], workers: list[Ackers], now: float) -> None:
        """Renew a lease that is due from the acks so far, or else ping voters.

        `hosts` are the other voters, in order of preference. `workers` are the other machines with workers,
        and empty if a worker is absent.
        """
        needed = _needed(tally)
        if len(hosts) >= needed:
            self._renew(sorted(map(self._latest_ack, hosts), reverse=True)[needed - 1])
        if workers:
            self._renew(min(map(self._latest_ack, workers)))
        if self._asked_at < now:
            self._grace_ends_at = min(self._grace_ends_at, now + GRACE_PERIODS * self._period)
        if now >= max(self._renew_at, self._ping_at):
            self._ping_voters(hosts, workers, needed, now)

    def _ping_voters(self, hosts: list[Ackers], workers: list[Ackers], needed: int, now: float) -> None:
        """Ping about as many hosts as a renewal needs, and on a retry all that have not answered."""
        fresh_since = now - (RENEW_PERIODS - 1) * self._period
        stale_hosts = [nodes[0] for nodes in hosts if self._latest_ack(nodes) < fresh_since]
        stale_workers = [nodes[0] for nodes in workers if self._latest_ack(nodes) < fresh_since]
        shortfall = needed - (len(hosts) - len(stale_hosts))
        if len(hosts) < needed:
            targets = stale_workers  # the acks of the hosts would not suffice
        elif self._asked_at < inf:
            targets = list(dict.fromkeys(stale_hosts + stale_workers))
        elif 0 < len(stale_workers) <= shortfall:
            targets = stale_workers
        else:
            targets = stale_hosts[: shortfall + SPARE_PINGS]
        for node_id in targets:
            self._ping(node_id, now)
        self._asked_at = min(self._asked_at, now)
        self._ping_at = now + (RETRY_PERIODS if self.is_valid(now) else LAPSED_RETRY_PERIODS) * self._period

    @property
    def _renew_at(self) -> float:
        return self._begun_at + RENEW_PERIODS * self._period

    @property
    def _ends_at(self) -> float:
        return max(self._begun_at + LEASE_PERIODS * self._period, self._grace_ends_at)

    def _renew(self, since: float) -> None:
        if since > self._begun_at:
            self._begun_at = since
            self._end_round()

    def _end_round(self) -> None:
        self._asked_at = self._grace_ends_at = inf
        self._ping_at = -inf

    def _latest_ack(self, node_ids: Iterable[NodeId]) -> float:
        return max(self._acked_at.get(node_id, -inf) for node_id in node_ids)


def _needed(tally: Tally) -> int:
    """Return how many other hosts make half of the voters, together with this node's own."""
    return (tally.voters + 1) // 2 - 1
