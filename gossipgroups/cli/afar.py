"""Looks at a cluster from afar, where no node runs on this machine or seeds are named."""

from __future__ import annotations

import sys

import trio

from gossipgroups.cli.connection import Connection
from gossipgroups.cli.observing import Seen, observe
from gossipgroups.formatting.rows import Fields, group_rows, member_rows, node_rows
from gossipgroups.formatting.text import printable


class Afar:
    """The first seed that answers, each time anew."""

    def __init__(self, connection: Connection, *, with_dead: bool) -> None:
        self.cluster = connection.cluster
        self._connection = connection
        self._with_dead = with_dead
        self._node_id = b""
        """The node that has answered last."""

    def read(self, show: str, group: str | None = None) -> list[Fields]:
        """Return what the seed holds. Raises `GossipError`."""
        seen = trio.run(observe, self._connection, self._with_dead)
        (node_id, address), registers = seen.node, seen.snapshot.registers
        if node_id != self._node_id:
            self._node_id = node_id
            name = registers[node_id].name if node_id in registers else node_id.hex()
            print(f"asked {printable(name)} ({address}) from afar", file=sys.stderr)
            if self._with_dead:
                _say_what_is_missing(seen)
        return _rows(seen, show, group)


def _say_what_is_missing(seen: Seen) -> None:
    told = sum(not each.status.live for each in seen.snapshot.registers.values())
    if seen.gone is None and not told:
        print("it runs an older release, which may not say from afar who is gone", file=sys.stderr)
    elif seen.gone is not None and told < seen.gone:
        print(f"it has told of the last {told} of {seen.gone} nodes that are gone", file=sys.stderr)


def _rows(seen: Seen, show: str, group: str | None) -> list[Fields]:
    if show == "groups":
        return list(group_rows(seen.snapshot))
    return list(
        node_rows(seen.snapshot, seen.sightings) if group is None else member_rows(seen.snapshot, group)
    )
