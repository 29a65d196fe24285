"""Where `gossipgroups groups`, `members` and `nodes` look: at a running node of this machine, or from afar.

To look changes nothing in the cluster.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import TYPE_CHECKING, Protocol

from gossipgroups.cli.options import Connection
from gossipgroups.cli.query.local import HANGS, LocalNode, find_nodes
from gossipgroups.discovery.per_user import trusted_directory
from gossipgroups.errors import GossipError, some_of

if TYPE_CHECKING:
    from gossipgroups.formatting.rows import Fields


class Source(Protocol):
    """Something that knows the cluster."""

    @property
    def cluster(self) -> str:
        """The name of the cluster."""
        ...

    def read(self, show: str, group: str | None = None) -> list[Fields]:
        """Return the "nodes", the "groups", or the "members" of a group. Raises `GossipError`."""
        ...


@contextmanager
def open_source(connection: Connection, asked: str | None, *, with_dead: bool = False) -> Iterator[Source]:
    """Find the node to ask, and say on standard error which one it is.

    `asked` is the name, node id or process id of one on this machine. `with_dead`: nodes that are gone are
    wanted too. Raises `GossipError` if there is nobody to ask.
    """
    if connection.seeds is None or asked is not None:
        _require_safe_directory()
        running, silent = find_nodes()
        for pid in silent:
            _say(f"process {pid} {HANGS}")
        connection = in_cluster_here(connection, running, asked)
        node = _choose(running, connection.cluster, asked)
        if node is not None:
            yield node
            return
    from gossipgroups.cli.query.remote import Afar  # noqa: PLC0415  (a local node is asked without the library)

    yield Afar(connection, with_dead=with_dead)


def _require_safe_directory() -> None:
    """Raise `GossipError` for an unsafe per-user directory, which would otherwise just appear empty."""
    try:
        trusted_directory()
    except FileNotFoundError:
        pass  # no node has run yet
    except OSError as error:
        raise GossipError(
            f"cannot search {error.filename} for local nodes: {error.strerror}; set XDG_RUNTIME_DIR to a "
            "private directory for both nodes and commands, or query a node with --seeds"
        ) from None


def in_cluster_here(connection: Connection, running: list[LocalNode], asked: str | None) -> Connection:
    """Return the connection, with the cluster of the nodes that run here if no cluster was named.

    If they are of several clusters, the default stays.
    """
    clusters = {each.cluster for each in [each for each in running if each.is_called(asked)] or running}
    if connection.has_cluster or len(clusters) != 1:
        return connection
    return replace(connection, cluster=clusters.pop())


def _choose(running: list[LocalNode], cluster: str, asked: str | None) -> LocalNode | None:
    """Return the node of this machine to ask: the one that is asked for, or that has run for the longest."""
    here = [each for each in running if each.cluster == cluster]
    found = [each for each in here if each.is_called(asked)]
    if not found:
        if asked is None:
            return None
        names = some_of(tuple(sorted(each.name for each in here))) if here else "none"
        raise GossipError(
            f"--ask {asked}: this node of cluster {cluster!r} does not answer on this machine. "
            f"Those that do: {names}"
        )
    chosen = max(found, key=lambda each: (each.seconds, each.node_id))
    others = len(here) - 1
    hint = f"; --ask NAME asks another of the {len(here)} on this machine" if others and asked is None else ""
    _say(f"asked {chosen}{hint}")
    return chosen


def _say(text: str) -> None:
    print(text, file=sys.stderr)
