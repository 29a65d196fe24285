"""Keeps a job's voluntary moves within `max_moves`. All nodes queue in the same order, without a leader."""

from collections.abc import Mapping, Sequence
from math import inf

from gossipgroups.jobs.rules.record import UNQUEUED, Participant, union
from gossipgroups.protocol.ids import NodeId


def allowed_moves(
    node_id: NodeId, cohort: Sequence[Participant], targets: Mapping[NodeId, int], max_moves: int
) -> int:
    """Return how many loaded shards a node may give up now.

    `cohort` is in order of rank, and `targets` has each candidate's assignment. Drains go first, because
    they have deadlines.
    """
    moving = union(targets.values()) & ~union(other.claim.running for other in cohort)
    room = max_moves - moving.bit_count() - sum(other.claim.loading for other in cohort)
    for other in sorted(cohort, key=lambda other: other.claim.drain or inf):
        if other.node_id == node_id:
            break
        if not (other.is_suspect or other.claim.drain == UNQUEUED):  # these would not use their turn
            room -= (other.claim.running & ~targets.get(other.node_id, 0)).bit_count()
    return max(0, room)


def next_place(cohort: Sequence[Participant]) -> int:
    """Return the place in the queue for a drain that has stopped waiting."""
    last = max((other.claim.drain for other in cohort if other.claim.drain != UNQUEUED), default=0)
    return min(last + 1, UNQUEUED - 1)
