"""Collects the statistics of all workers that share a port, because a scrape reaches only one of them.

Each worker keeps series of its own. A sum would fall whenever a worker exits, which Prometheus takes for a
restart. Nothing is stored between scrapes, so a worker's series end with it.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import Any

from gossipgroups.api.base import CoordinatorBase
from gossipgroups.logs import logger
from gossipgroups.runtime.admin.client import query_all
from gossipgroups.runtime.admin.manager import identify_manager
from gossipgroups.runtime.admin.server import worker_rows
from gossipgroups.runtime.admin.socket import list_sockets
from gossipgroups.web.source import handle_of

NODE_ID_DIGITS = 4
"""The part of a node id that tells apart the coordinators of one process, and the holders of one PID."""


class Workers:
    """Reads the other workers through their local sockets, which answer even if an event loop is blocked."""

    def __init__(self) -> None:
        self._has_warned = False

    def collect_stats(self, coordinator: CoordinatorBase) -> dict[str, Mapping[str, Any]]:
        """Return the `stats()` of each worker that is in the coordinator's cluster, by its label.

        A process that does not reply delays this by `REPLY_TIMEOUT`, and is left out.
        """
        handle = handle_of(coordinator)
        cluster = handle.settings.cluster
        rows = list(worker_rows([handle], cluster))  # this needs no socket and no further thread
        if (manager := identify_manager()) is not None:
            if handle.phase == "running":
                self._warn_if_hidden()
            replies, _ = query_all({"show": "workers", "manager": manager, "cluster": cluster})
            rows += [row for reply in replies.values() for row in reply]
        return {f"{row['pid']}-{row['node_id'][:NODE_ID_DIGITS]}": row["stats"] for row in rows}

    def _warn_if_hidden(self) -> None:
        if not self._has_warned and os.getpid() not in list_sockets().values():
            self._has_warned = True
            logger.warning(
                "the other workers cannot report this worker's metrics, because it has no local socket; keep "
                "local_socket on, and give the workers a writable XDG_RUNTIME_DIR or temporary directory"
            )
