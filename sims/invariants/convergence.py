"""Checks every view that a node considers converged, whether or not it emits an event.

A view has converged at a node once every peer that it considers alive has had that view. A *stamp* is the
version number of a view (`gossipgroups/protocol/convergence/tracker.py`).

- **truth**: each of those peers had exactly this view at this stamp. An earlier stamp does not count.
- **order**: stamps never decrease. Once a node has sent a stamp or converged at it, its view and live set for
  that stamp are fixed.
- **agreement**: two nodes that converge at the same stamp have the same view, provided that some node is
  alive in both views. A node with an accepted clone does not count, because the clone's view may differ.
- **digest**: different views have different digests.

Once any node accepts a clone's datagrams, the clone's history counts as the original's.

When a node garbage-collects a group, the group's stamp restarts at 1. From then on, the node's earlier stamps
are ignored, and agreement is no longer required for that group.

Views are compared by the hashes from `holdings.py`, not by the library's digests.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable

from gossipgroups.protocol.convergence.scopes import epoch_scope, group_of_epoch
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import Histories, Mark, Position, alive_of


class ConvergenceCheck:
    """Checks converged views."""

    def __init__(self, histories: Histories, tally: Counter[str]) -> None:
        self._histories = histories
        self._tally = tally
        self._positions: dict[NodeId, dict[Scope, Position]] = defaultdict(dict)
        self._used: dict[NodeId, dict[Scope, bool]] = defaultdict(dict)
        """Whether each node has sent, or converged at, the current version of each view."""
        self._converged: dict[NodeId, dict[Scope, Position]] = defaultdict(dict)
        self._agreed: dict[tuple[Scope, int], dict[Mark, list[tuple[frozenset[NodeId], str]]]] = defaultdict(
            dict
        )
        self._restarted: set[Scope] = set()
        self._view_by_digest: dict[tuple[Scope, int, int], Mark] = {}

    def forgotten(self, process: Process, register: Register) -> None:
        """Record that a node garbage-collected a register."""
        if isinstance(register, GroupRegister):
            for scope in (register.group, epoch_scope(register.group)):
                self._restarted.add(scope)
                self._positions[process.node.node_id].pop(scope, None)
                self._converged[process.node.node_id].pop(scope, None)

    def poll(self, process: Process) -> None:
        """Check all views of a node after a call: each group, the cluster view and the combined view."""
        node = process.node
        convergence = node._convergence
        history = self._histories[node.node_id].positions
        if _is_mid_turn(process):
            # The node may already have sent these stamps, because newly received registers change its views
            # only at the end of the turn.
            history.update(
                (scope, (state.stamp, state.digest, state.live))
                for scope, state in convergence._scopes.items()
            )
            return
        positions, converged = self._positions[node.node_id], self._converged[node.node_id]
        for scope, state in convergence._scopes.items():
            position = (state.stamp, state.digest, state.live)
            before = positions.get(scope)
            if before != position:
                if before is not None and position[0] < before[0] + self._used[node.node_id][scope]:
                    raise Broken(
                        "order",
                        f"{process.name}: the (version, digest, live set) of {_scope_name(scope)} changed "
                        f"illegally from {before} to {position}",
                    )
                positions[scope] = position
                history.add((scope, position))
            self._used[node.node_id][scope] = state.is_used
            if scope not in convergence.open and state.is_used and converged.get(scope) != position:
                self._check(process, scope, position, state.bits)

    def poll_clone(self, process: Process) -> None:
        """Record a clone's current views and their version numbers."""
        if not _is_mid_turn(process):
            history = self._histories.of_clone(process).positions
            for scope, state in process.node._convergence._scopes.items():
                history.add((scope, (state.stamp, state.digest, state.live)))

    def find_non_witness(self, process: Process, scope: Scope) -> str | None:
        """Return the name of a live node that never had this version of the process's view, or `None`.

        A node that had the same version of the combined view counts as having had every view in it.
        """
        alive = alive_of(process.node.state.replica)
        positions = self._positions[process.node.node_id]
        peer_name = self._first_non_witness(scope, positions.get(scope), alive)
        return peer_name and self._first_non_witness(WHOLE, positions.get(WHOLE), alive)

    def _first_non_witness(
        self, scope: Scope, position: Position | None, nodes: Iterable[NodeId]
    ) -> str | None:
        for node_id in nodes:
            histories = self._histories.attributed_to(node_id)
            if position is None or not any((scope, position) in history.positions for history in histories):
                return self._histories[node_id].process.name if node_id in self._histories else node_id.hex()
        return None

    def _has_uncloned_witness(self, nodes: Iterable[NodeId]) -> bool:
        """Return whether any of these nodes is free of clones whose datagrams a peer has accepted."""
        return any(len(self._histories.attributed_to(node_id)) < 2 for node_id in nodes)

    def _check(self, process: Process, scope: Scope, position: Position, bitmap: int) -> None:
        node = process.node
        replica = node.state.replica
        live = node.state.live
        if position[2] != live.digest:
            return  # converged for an older live set, and not queried since
        group = group_of_epoch(scope)
        if group is not None and replica.groups[group].hash != position[1]:
            return  # converged for an older epoch, and not separated since
        if bitmap.bit_count() < len(live) - len(live.suspects):
            return
        alive = frozenset(alive_of(replica))
        acknowledged = {node_id for index, node_id in enumerate(live.ids) if bitmap >> index & 1}
        if not alive <= acknowledged:
            return  # no round has started for this live set, so the node does not claim convergence
        self._converged[node.node_id][scope] = position
        # A single node converges trivially, so that case does not count as coverage.
        self._tally["settled reports"] += len(live) > 1
        kind = "epoch" if group else "group" if isinstance(scope, str) else _scope_name(scope)
        self._tally[f"settled {kind}"] += 1
        name = self._histories.find_node_without_view(process, scope)
        if name is not None:
            raise Broken(
                "truth", f"{process.name} converged on {_scope_name(scope)}, but {name} never had this view"
            )
        if peer_name := self._first_non_witness(scope, position, alive):
            raise Broken(
                "truth",
                f"{process.name} converged on {_scope_name(scope)}, "
                f"but {peer_name} had this view only at a version other than {position[0]}",
            )
        mark = self._histories[node.node_id].of(scope)
        known_mark = self._view_by_digest.setdefault(
            (scope, position[1], position[2] if scope in (ROOT, WHOLE) else 0), mark
        )
        if known_mark != mark:
            raise Broken("digest", f"{process.name}: two views of {_scope_name(scope)} share a digest")
        if scope in self._restarted:
            return
        agreed = self._agreed[scope, position[0]]
        for other, reporters in agreed.items():
            if other == mark:
                continue
            for their_alive, peer_name in reporters:
                if self._has_uncloned_witness(alive & their_alive):
                    raise Broken(
                        "agreement",
                        f"{process.name} and {peer_name} disagree on {_scope_name(scope)} "
                        f"at version {position[0]}",
                    )
        agreed.setdefault(mark, []).append((alive, process.name))


def _is_mid_turn(process: Process) -> bool:
    """Return whether a node has received registers that its views do not reflect yet."""
    node, state = process.node, process.node.state
    root = (state.epochs_digest, state.live.version)
    return bool(state.views.touched) or node._exchange._root_seen != root


def _scope_name(scope: Scope) -> str:
    if isinstance(scope, str):
        return f"the epoch of {group}" if (group := group_of_epoch(scope)) else scope
    return "root" if scope == ROOT else "whole"
