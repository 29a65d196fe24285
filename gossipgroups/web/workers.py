"""Asks the workers that share a listening socket, because a scrape or a probe reaches only one of them.

Each worker keeps series of its own. A sum would fall whenever a worker exits, which Prometheus takes for a
restart. No statistics are stored between scrapes, so a worker's series end with it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from gossipgroups.errors import GossipError
from gossipgroups.formatting.rows import Fields
from gossipgroups.logs import logger
from gossipgroups.runtime.admin.client import query_each
from gossipgroups.runtime.admin.listeners import LocalAddress, find_entrances
from gossipgroups.runtime.admin.server import list_own_sockets, list_served, worker_rows
from gossipgroups.runtime.admin.socket import list_sockets
from gossipgroups.runtime.handle import NodeHandle

NODE_ID_DIGITS = 4
"""The part of a node id that tells apart the coordinators of one process, and the holders of one PID."""
MAX_ENTRANCES = 16
"""Limit on the listening sockets that a query names, because the local socket limits a query's size."""
OMISSION_REASONS = ("no reply", "not joined", "no socket")


@dataclass
class WorkersReport:
    """What one scrape has learnt."""

    stats: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    """The `stats()` of each worker, by its label."""
    omitted: dict[str, int] = field(default_factory=lambda: dict.fromkeys(OMISSION_REASONS, 0))
    """How many further processes are workers or may be, by the reason for their absence."""


class Workers:
    """Reads the other workers through their local sockets, which answer even if an event loop is blocked."""

    def __init__(self) -> None:
        self.has_seen_others: bool = False
        """Whether another process has ever held a socket through which a scrape may have come."""
        self._strangers: set[Path] = set()
        """The local sockets whose latest answer showed no worker. Their silence is no omission."""
        self._has_warned = False

    def collect(self, handle: NodeHandle, address: LocalAddress | None) -> WorkersReport:
        """Report the workers of the handle's cluster that could have received a connection to `address`.

        A process that does not reply delays this by `REPLY_TIMEOUT`.
        """
        report, cluster = WorkersReport(), handle.settings.cluster
        entrances = _identify_entrances(address)
        rows: list[Fields] = []
        if entrances:
            # This process is read directly, which needs neither a socket nor a further thread.
            sockets, own = list_sockets().keys(), list_own_sockets()
            rows, report.omitted["no reply"] = self._query(sockets - own, cluster, entrances)
            if sockets.isdisjoint(own):
                report.omitted["no socket"] = self._count_hidden(handle, rows)
        # The other workers report every coordinator of this process, and all scrapes must agree.
        rows += worker_rows({handle, *list_served()} if rows else [handle], cluster)
        for row in rows:
            if row["stats"] is None:
                report.omitted["not joined"] += 1
            else:
                report.stats[f"{row['pid']}-{row['node_id'][:NODE_ID_DIGITS]}"] = row["stats"]
        return report

    def _query(self, sockets: set[Path], cluster: str, entrances: list[str]) -> tuple[list[Fields], int]:
        """Return the rows of the other workers, and the number of processes that may be silent workers."""
        outcomes = query_each(sockets, {"show": "workers", "cluster": cluster, "listeners": entrances})
        rows: list[Fields] = []
        silent: set[Path] = set()
        strangers: set[Path] = set()
        for path, outcome in outcomes.items():
            if isinstance(outcome, FileNotFoundError | ConnectionRefusedError):
                continue  # the process has exited
            if isinstance(outcome, OSError):
                (strangers if path in self._strangers else silent).add(path)
                continue
            answer = [] if isinstance(outcome, GossipError) else outcome  # an old release lacks the query
            self.has_seen_others |= bool(answer)
            # A process that holds only some of the sockets may be scraped through a port of its own.
            workers = [row for row in answer if row["holds_all"]]
            rows += workers
            if not workers:
                strangers.add(path)
        self._strangers = strangers
        return rows, len(silent)

    def _count_hidden(self, handle: NodeHandle, rows: list[Fields]) -> int:
        """Count this host's unreported nodes. If this worker has no local socket, its siblings have none."""
        nodes = handle.snapshot.registers
        own = None if handle.node_id is None else nodes.get(handle.node_id)
        if own is None or handle.phase != "running":
            return 0
        reported = {own.node_id.hex(), *(row["node_id"] for row in rows)}
        hidden = sum(
            node.status.live and node.address.host == own.address.host and node.node_id.hex() not in reported
            for node in nodes.values()
        )
        if (hidden or rows) and not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the other workers cannot report this worker's metrics, because it has no local socket; if "
                "processes share its port, keep local_socket on, and give them a writable XDG_RUNTIME_DIR or "
                "temporary directory"
            )
        return hidden


def is_another_serving(cluster: str, address: LocalAddress | None) -> bool:
    """Return whether a connection to `address` may also reach a worker whose `Server` is ready.

    A process that does not reply delays this by `REPLY_TIMEOUT`.
    """
    if not (entrances := _identify_entrances(address)):
        return False
    command = {"show": "serving", "cluster": cluster, "listeners": entrances}
    outcomes = query_each(list_sockets().keys() - list_own_sockets(), command)
    return any(row["is_serving"] for rows in outcomes.values() if isinstance(rows, list) for row in rows)


def _identify_entrances(address: LocalAddress | None) -> list[str]:
    return sorted({listener.identity for listener in find_entrances(address)})[:MAX_ENTRANCES]
