"""Tells a member on which named keys cannot run from keys that run nowhere, and compares the lists of keys.

A key that raises is retried where it is, so that one bad tenant moves no others. But a member is *broken* if
none of its keys runs, most are failing, and not all of those had failed on another member. It then does not
become ready. If it stays broken while some peer is healthy, it hands its failing shards over.

The keys that are bad everywhere thus move at most once. In an outage of all members, keys move only to a peer
that has no keys, or whose keys have not failed yet.
"""

from collections.abc import Collection
from math import inf
from typing import NamedTuple

from gossipgroups.jobs.rules.record import Participant, Shards, union
from gossipgroups.jobs.rules.report import Report
from gossipgroups.protocol.ids import NodeId

BROKEN_TIME = 5.0
"""Seconds for which a member must have been broken before an exception moves its keys. In that time, a short
fault passes, and the peers report an outage that they share.
"""
FILL_TIME = 30.0
"""Seconds that a program may take to load its first list of keys, before its shards move with a warning."""
DISPUTE_TIME = 300.0
"""Seconds for which lists may differ, because each process reads its own at another time."""

type Peers = Collection[tuple[Participant, Report]]


class Blame:
    """Judges whether this node is at fault for its failing keys."""

    def __init__(self) -> None:
        self._bad: Shards = 0
        """Shards that were last seen failing on a peer."""
        self._broken_since = inf

    def step(self, own: Report, working: Shards, peers: Peers, now: float) -> None:
        """Read the reports. `working` are the shards in which a key has shown that it works here."""
        self._bad &= ~(working & ~own.failing)
        self._bad &= ~union(peer.claim.running for peer, _ in peers)
        self._bad |= union(report.failing for _, report in peers)
        is_broken = not own.running_keys and own.failing_keys > own.ended_keys and own.failing & ~self._bad
        self._broken_since = min(self._broken_since, now) if is_broken else inf

    def is_cleared(self, occupied: Shards, working: Shards) -> bool:
        """Return whether nothing speaks against this node, given its shards that have keys."""
        return bool(working) or not occupied & ~self._bad

    def must_hand_over(self, peers: Peers, now: float) -> bool:
        """Return whether this node's failing shards should move."""
        return now >= self._broken_since + BROKEN_TIME and any(is_healthy(*peer) for peer in peers)


def is_healthy(peer: Participant, report: Report) -> bool:
    """Return whether a peer would take shards, and would probably run their keys."""
    claim = peer.claim
    is_available = claim.is_candidate and not (peer.is_suspect or claim.is_unresponsive or claim.penalty)
    has_room = not claim.limit or claim.claimed.bit_count() < claim.limit
    return is_available and has_room and report.has_keys and report.failing_keys <= report.running_keys


class _Difference(NamedTuple):
    since: float
    own: int
    theirs: int
    """The digests at that time."""


class Dispute:
    """Finds a list of keys that is stuck. Lists that all keep changing may never be equal, and are fine."""

    def __init__(self) -> None:
        self.is_active = False
        self.deadline = inf
        self._differences: dict[NodeId, _Difference] = {}

    def step(self, own: int, peers: Peers, now: float) -> None:
        """Compare the digest of this node's list with those of its peers."""
        before, self._differences = self._differences, {}
        for peer, report in peers:
            if report.has_keys and report.list_digest != own:
                known = before.get(peer.node_id)
                if known is None or (known.own != own and known.theirs != report.list_digest):
                    known = _Difference(now, own, report.list_digest)
                self._differences[peer.node_id] = known
        due = min((one.since for one in self._differences.values()), default=inf) + DISPUTE_TIME
        self.is_active, self.deadline = now >= due, inf if now >= due else due
