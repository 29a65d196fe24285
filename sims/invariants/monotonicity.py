"""Checks that the registers of groups and members never go back.

- At each node, the epoch of a group only rises. So does the rank of a presence: its epoch, clock and node id.
- Presences with the same rank have the same content at all nodes. Only a leave may differ from an update, as
  another node may write it at the same moment.

The second rule ends when any node has forgotten the presence. The member's node may then use the same epoch
and clock again. All nodes still keep the same one of two such presences, which is checked at rest.
"""

from __future__ import annotations

from gossipgroups.protocol.registers import GroupRegister, PresenceRegister, Register
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import Pair


class Forward:
    """Checks group and presence registers."""

    def __init__(self) -> None:
        self._contents: dict[tuple[object, ...], bytes] = {}
        self._forgotten: set[tuple[str, str]] = set()

    def forgotten(self, register: Register) -> None:
        """Record that a node has forgotten a register."""
        if isinstance(register, PresenceRegister):
            self._forgotten.add((register.group, register.member))

    def changed(self, process: Process, pairs: list[Pair]) -> None:
        """Check the group and presence registers that have changed at a node."""
        for old, new in pairs:
            if isinstance(new, GroupRegister):
                before = old.epoch if isinstance(old, GroupRegister) else 0
                if new.epoch <= before:
                    raise Broken(
                        "epoch", f"{process.name}: {new.group} went back from {before} to {new.epoch}"
                    )
            elif isinstance(new, PresenceRegister):
                if isinstance(old, PresenceRegister) and _rank(new) < _rank(old):
                    raise Broken("presence", f"{process.name} went back from {old} to {new}")
                known = self._contents.setdefault((new.group, new.member, *_rank(new)), new.packed)
                if known != new.packed and (new.group, new.member) not in self._forgotten:
                    raise Broken("content", f"{process.name} holds {new}, another held {known!r}")


def _rank(presence: PresenceRegister) -> tuple[int, int, bytes, bool]:
    # Another node may write a leave in this node's name, while this node writes an update.
    return presence.epoch, presence.clock, presence.node_id, presence.capabilities is not None
