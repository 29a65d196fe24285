"""Asks the workers that share a listening socket, because a scrape or a probe reaches only one of them.

Each worker keeps series of its own. A sum would fall whenever a worker exits, which Prometheus takes for a
restart. No statistics are stored between scrapes, so a worker's series end with it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, Literal

from gossipgroups.errors import GossipError
from gossipgroups.formatting.rows import Fields
from gossipgroups.process.logs import logger
from gossipgroups.runtime.admin.client import REPLY_TIMEOUT, query_each
from gossipgroups.runtime.admin.holders import lacks_listener
from gossipgroups.runtime.admin.listeners import Listener, LocalAddress, find_entrances
from gossipgroups.runtime.admin.server import list_own_sockets, list_served, worker_rows
from gossipgroups.runtime.admin.socket import list_sockets
from gossipgroups.runtime.handle import NodeHandle

NODE_ID_DIGITS = 4
"""The part of a node id that tells apart the coordinators of one process, and the holders of one PID."""
MAX_ENTRANCES = 16
"""Limit on the listening sockets that a query names, because the local socket limits a query's size."""
MAX_RETRIES = 2
"""An exiting worker drops the query that it has accepted, then the one in its backlog, and then refuses."""
LOAD_QUERY_TIMEOUT = 0.5
"""Seconds. Every probe of a healthy worker asks this, and Kubernetes waits for only one second."""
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
        self._was_worker: dict[Path, bool] = {}
        """Whether the latest answer on each local socket showed a worker. The silence of any other process is
        no omission, and a worker stays one after its stop has closed its port."""
        self._has_warned = False

    def collect(self, handle: NodeHandle, address: LocalAddress | None) -> WorkersReport:
        """Report the workers of the handle's cluster that could have received a connection to `address`.

        A process that may be a worker and does not reply delays this by `REPLY_TIMEOUT`.
        """
        report, cluster = WorkersReport(), handle.settings.cluster
        entrances = _select_entrances(address)
        rows: list[Fields] = []
        if entrances:
            # This process is read directly, which needs neither a socket nor a further thread.
            pids, own = list_sockets(), list_own_sockets()
            others = {path: pid for path, pid in pids.items() if path not in own}
            rows, report.omitted["no reply"] = self._query(others, cluster, entrances)
            if own.isdisjoint(pids):
                report.omitted["no socket"] = self._count_hidden(handle, rows)
        # The other workers report every coordinator of this process, and all scrapes must agree.
        rows += worker_rows({handle, *list_served()} if rows else [handle], cluster)
        for row in rows:
            if row["stats"] is None:
                report.omitted["not joined"] += 1
            else:
                report.stats[f"{row['pid']}-{row['node_id'][:NODE_ID_DIGITS]}"] = row["stats"]
        return report

    def _query(
        self, pids: dict[Path, int], cluster: str, entrances: dict[str, Listener]
    ) -> tuple[list[Fields], int]:
        """Return the rows of the other workers, and the number of processes that may be silent workers."""

        @cache
        def may_be_worker(path: Path) -> bool:
            return self._was_worker.get(path) or not lacks_listener(pids[path], path, entrances.values())

        command = {"show": "workers", "cluster": cluster, "listeners": list(entrances)}
        outcomes = _query_with_retries(pids, command, may_be_worker)
        rows: list[Fields] = []
        silent = 0
        was_worker = {path: answer for path, answer in self._was_worker.items() if path in outcomes}
        for path, outcome in outcomes.items():
            if isinstance(outcome, FileNotFoundError | ConnectionRefusedError):
                continue  # the process has exited
            if isinstance(outcome, OSError):
                if was_worker.get(path, True) and may_be_worker(path):
                    silent += 1
                continue
            answer = [] if isinstance(outcome, GossipError) else outcome  # an old release lacks the query
            self.has_seen_others |= bool(answer)
            # A process that holds only some of the sockets may be scraped through a port of its own.
            workers = [row for row in answer if row["holds_all"]]
            rows += workers
            was_worker[path] = bool(workers)
        self._was_worker = was_worker
        return rows, silent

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


def _query_with_retries(
    paths: Collection[Path], command: Fields, is_needed: Callable[[Path], bool]
) -> Mapping[Path, Any]:
    outcomes = query_each(paths, command, is_needed=is_needed)
    for _ in range(MAX_RETRIES):
        dropped = [
            path
            for path, outcome in outcomes.items()
            if isinstance(outcome, ConnectionResetError | BrokenPipeError)
        ]
        outcomes |= query_each(dropped, command, is_needed=is_needed)
    return outcomes


def is_any_other(
    state: Literal["is_serving", "is_loading"], cluster: str, address: LocalAddress | None
) -> bool:
    """Return whether a connection to `address` may also reach a worker that is in this state.

    A process that may be a worker and does not reply delays this by up to `REPLY_TIMEOUT`.
    """
    if not (entrances := _select_entrances(address)):
        return False
    command = {"show": "serving", "cluster": cluster, "listeners": list(entrances)}
    pids = list_sockets()
    outcomes = query_each(
        pids.keys() - list_own_sockets(),
        command,
        LOAD_QUERY_TIMEOUT if state == "is_loading" else REPLY_TIMEOUT,
        is_needed=lambda path: not lacks_listener(pids[path], path, entrances.values()),
    )
    return any(row.get(state) for rows in outcomes.values() if isinstance(rows, list) for row in rows)


def _select_entrances(address: LocalAddress | None) -> dict[str, Listener]:
    """Return the listening sockets that a query names, by their identity."""
    entrances = {listener.identity: listener for listener in find_entrances(address)}
    return dict(sorted(entrances.items())[:MAX_ENTRANCES])
