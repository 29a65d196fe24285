"""Checks the node registers in every replica.

- Incarnations never decrease, and a status never regresses within an incarnation.
- No replica has a higher incarnation for a node than the node itself, or its clone, has reached.
- A dead node is revived only by a higher incarnation.
- All replicas agree on a node's address, name and protocol versions at each incarnation, unless a clone has
  also reached that incarnation.
"""

from collections import Counter

from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import Pair, is_live

Content = tuple[Address, str, int]


class Statuses:
    """Checks node registers."""

    def __init__(self, tally: Counter[str]) -> None:
        self._tally = tally
        self._reached: dict[NodeId, int] = {}
        self._by_clones: dict[NodeId, int] = {}
        self._contents: dict[tuple[NodeId, int], Content] = {}

    def own(self, process: Process) -> None:
        """Record a node's own incarnation, and check that it never decreases."""
        own = process.node.state.own
        before = self._reached.get(own.node_id, 0)
        if own.incarnation < before:
            raise Broken("incarnation", f"{process.name} regressed from {before} to {own.incarnation}")
        self._reached[own.node_id] = own.incarnation
        if own.status not in (Status.ALIVE, Status.LEFT):
            raise Broken("status", f"{process.name} considers itself {own.status.name}")

    def clone(self, process: Process) -> None:
        """Record a clone's highest incarnation under the node id that it shares with the original."""
        own = process.node.state.own
        self._by_clones[own.node_id] = max(self._by_clones.get(own.node_id, 0), own.incarnation)

    def changed(self, process: Process, pairs: list[Pair]) -> None:
        """Check the node registers that have changed at a node."""
        for old, new in pairs:
            if isinstance(new, NodeRegister):
                self._check(process, old if isinstance(old, NodeRegister) else None, new)

    def _check(self, process: Process, old: NodeRegister | None, new: NodeRegister) -> None:
        if new.node_id not in self._reached:
            raise Broken("incarnation", f"{process.name} knows {new.name}, which never ran: {new}")
        if new.incarnation > max(self._reached[new.node_id], self._by_clones.get(new.node_id, 0)):
            raise Broken(
                "incarnation",
                f"{process.name} has incarnation {new.incarnation} of {new.name}, "
                f"but that node has only reached {self._reached[new.node_id]}",
            )
        content = (new.address, new.name, new.protocols)
        known = self._contents.setdefault((new.node_id, new.incarnation), content)
        if known != content and new.incarnation > self._by_clones.get(new.node_id, -1):
            raise Broken("content", f"{process.name} has {content} for {new.name}, but a peer had {known}")
        self._tally[f"status {new.status.name.lower()}"] += 1
        if old is None:
            return
        if (new.incarnation, new.status) < (old.incarnation, old.status):
            raise Broken(
                "status",
                f"{process.name} regressed from {old.status.name} at incarnation {old.incarnation} "
                f"to {new.status.name} at {new.incarnation} for {new.name}",
            )
        if is_live(new) and not is_live(old):
            self._tally["status dead to alive"] += 1
            if new.incarnation == old.incarnation:
                raise Broken("status", f"{process.name} revived {new.name} at incarnation {new.incarnation}")
