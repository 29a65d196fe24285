"""Refuses a start beside the cluster that the same settings selected in 0.11.0.

That release ignored `namespace`, and the variables beside a URL. A rollout would therefore leave the old
processes in one cluster and the new ones in another, and both would run every job. Only the former cluster
counts, because unrelated clusters may share a machine, or the DNS name of their seeds.
"""

# until 0.11.0

from __future__ import annotations

import os
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from gossipgroups.discovery.local_directory import LocalDirectory
from gossipgroups.discovery.local_io import run_local_io
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.admin.client import query_all
from gossipgroups.runtime.handle import Settings
from gossipgroups.runtime.seed_pings import find_foreign_seed, silent_seeds
from gossipgroups.settings.precedence import FormerCluster
from gossipgroups.settings.url import shown_cluster


async def find_former_cluster(settings: Settings, node: Node, bound: Address) -> InvalidValue | None:
    """Return the error for a running node of the former cluster, if any. Call it when the join has ended."""
    if (former := settings.former) is None:
        return None
    witness = None
    # Without a spare socket or thread, the start goes ahead unchecked.
    with suppress(OSError, RuntimeError):
        if former.has_seeds:
            witness = await _find_seed(settings, former, node, bound)
        else:
            witness = await _find_local_node(former, node)
    return None if witness is None else InvalidValue(_explain(settings, former, witness))


def _explain(settings: Settings, former: FormerCluster, witness: str) -> str:
    return (
        f"cannot start in cluster {shown_cluster(settings.cluster)!r}, because {witness} still runs in "
        f"{shown_cluster(former.cluster)!r} without {' and '.join(former.causes)}, which 0.11.0 ignored "
        "here, and two clusters would run jobs twice; remove that setting to join it, or stop all of its "
        "nodes first. If it is unrelated, give the name and the seeds as the URL's path and hosts instead"
    )


async def _find_local_node(former: FormerCluster, node: Node) -> str | None:
    """Describe an old node that this one would have found in the per-user directory, and has not met."""
    addresses = {str(address) for address in await LocalDirectory(former.cluster).addresses()}
    if not addresses:
        return None
    met = {node_id.hex() for node_id in node.state.live.ids}

    def find() -> str | None:
        replies, _ = query_all({"show": "coordinators"})
        for row in (row for rows in replies.values() for row in rows):
            is_listed = row["cluster"] == former.cluster and row["address"] in addresses
            is_old_stranger = not row.get("reads_variables") and row["node_id"] not in met
            if is_listed and is_old_stranger and _may_have_variables(row["pid"], former.assignments):
                return f"{row['name']!r} (process {row['pid']})"
        return None

    return await run_local_io(find)


def _may_have_variables(pid: int, assignments: Collection[str]) -> bool:
    """Return whether a process may have these variables too, and so be our predecessor.

    A variable that this process set after its start, as `load_dotenv` does, would not show there either.
    """
    ours, theirs = _initial_variables(os.getpid()), _initial_variables(pid)
    if ours is None or theirs is None:
        return True
    return ours.intersection(map(os.fsencode, assignments)) <= theirs


def _initial_variables(pid: int) -> set[bytes] | None:
    """Return the assignments with which a process was started, or `None` if they are unknown."""
    try:
        block = Path(f"/proc/{pid}/environ").read_bytes()
    except OSError:  # only Linux tells
        return None
    is_erased = b"\0\0" in block  # `setproctitle` reuses that memory, and fills the rest with zeros
    return None if is_erased else set(block.split(b"\0"))


async def _find_seed(settings: Settings, former: FormerCluster, node: Node, bound: Address) -> str | None:
    """Describe a seed that answers for the former cluster."""
    silent = silent_seeds(node)
    if former.cluster == settings.cluster or node.alone or not silent:
        return None
    ring = node.keys if former.has_keys else None
    seed = await find_foreign_seed(node, bound, silent, former.cluster, ring)
    return None if seed is None else f"the seed {seed}"
