"""Snapshots that contain the claims of jobs."""

from gossipgroups.jobs.rules.job import Job
from gossipgroups.jobs.rules.record import Claim
from gossipgroups.protocol.snapshot import ShardedViews, Snapshot
from tests.support.nodes import a_node, a_record, an_id

SINGLE = Job("workers", b"billing")
SHARDS = Job("workers", b"queue", 16)
EUROPE, ASIA = "обработка-заказов-европа", "обработка-заказов-азия"
"""Their claims carry the same truncated id."""
LONG_KEY = b"k" * 101


def claim(job, node, **fields):
    encoded = Claim(job.arguments, **{"is_candidate": True, **fields}).encode()
    return a_record(job.claim_group, job.record_name(an_id(node)), node, capabilities=encoded)


def snapshot_of(*records, members=()):
    """`members` maps each existing group to the numbers of its nodes."""
    views = {
        group: {f"n{node}": a_record(group, f"n{node}", node) for node in nodes}
        for group, nodes in dict(members).items()
    }
    claims = {}
    for record in records:
        claims.setdefault(record.group, {})[record.member] = record
    registers = {an_id(number): a_node(number) for number in range(200)}
    return Snapshot(ShardedViews().but(views), registers, claims=claims)
