"""`gossipgroups jobs --named-key`: asks the owner of one named key how it is doing."""

from functools import partial

from gossipgroups import Coordinator
from gossipgroups.api.base import snapshot_of
from gossipgroups.cli.guest import run_as_guest
from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.show import print_rows
from gossipgroups.errors import GossipError, GroupNotCreated
from gossipgroups.formatting.rows import Fields
from gossipgroups.jobs.rows import problem_of
from gossipgroups.jobs.rules.listing import ListedJob, list_jobs
from gossipgroups.ownership import encode_key, shard_of
from gossipgroups.runtime.job_interface import KEY_TOPIC

COLUMNS = "group", "job", "named key", "member", "host", "state", "next attempt", "last error"
_DETAILS = {"not listed": "not in its owner's KeySet"}


async def show_named_key(name: str, group: str | None, connection: Connection, as_json: bool) -> int:
    """Print the key's state in each job that runs named keys. Raises `GossipError` if there is none."""
    rows = await run_as_guest("jobs", connection, partial(_read_rows, name=name, group=group))
    if not rows:
        where = "" if group is None else f" of group {group!r}"
        raise GossipError(f"cannot show {name!r}: no job{where} has named keys; see 'gossipgroups jobs'")
    print_rows(rows, as_json, COLUMNS, list(map(_cells, rows)))
    return 0


async def _read_rows(node: Coordinator, name: str, group: str | None) -> list[Fields]:
    snapshot = snapshot_of(node)
    jobs = [
        job
        for job in list_jobs(snapshot.claims, snapshot.views)
        if group in (None, job.group_id) and any(report.has_keys for report in job.reports.values())
    ]
    rows = [await _read_row(node, job, name) for job in jobs]
    return [row for row in rows if row["state"] != "not listed"] or rows


async def _read_row(node: Coordinator, job: ListedJob, name: str) -> Fields:
    snapshot, shard = snapshot_of(node), shard_of(name, job.arguments.shards)
    row: Fields = {"group_id": job.group_id, "key": job.key, "named_key": name, "shard": shard}
    row |= dict.fromkeys(("member_id", "host", "problem", "error", "error_seconds", "retry_seconds"))
    holders = [node_id for node_id, claim in job.claims.items() if claim.claimed >> shard & 1]
    if not holders:
        return row | {"state": "unowned", "problem": problem_of(snapshot, job)}
    owner = snapshot.registers[max(holders, key=lambda node_id: job.claims[node_id].epoch)]
    row |= {"member_id": owner.name, "host": owner.address.host}
    try:
        replies = await node.ask(job.group_id, KEY_TOPIC, [job.job_id, encode_key(name)], to=[owner.name])
    except GroupNotCreated:
        return row | {"state": "unknown", "problem": "its group does not exist"}
    if owner.name in replies.failed:
        return row | {"state": "unknown", "problem": f"its owner did not tell: {replies.failed[owner.name]}"}
    state: Fields = replies.values[owner.name]
    return row | state


def _cells(row: Fields) -> tuple[str, ...]:
    state = (_DETAILS.get(row["state"]) or row["state"]) + (f" ({row['problem']})" if row["problem"] else "")
    wait = row["retry_seconds"]
    attempt = "" if wait is None else f"in {wait:.0f} s" if wait else "under way"
    error = f"{row['error']} ({row['error_seconds']:.0f} s ago)" if row["error"] else ""
    owner = row["member_id"] or "", row["host"] or ""
    return row["group_id"], row["key"], row["named_key"], *owner, state, attempt, error
