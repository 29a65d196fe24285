"""Checks the views that a node considers converged, also those that it does not report.

A view has converged if all nodes that this node holds alive have held it. Nodes count the changes of each
view by its *stamp* (`gossipgroups/protocol/convergence/tracker.py`).

- **truth**: each of these nodes has held exactly this view, at this stamp. It is not enough to have held the
  same view at an earlier stamp.
- **order**: stamps never fall. Once a node has sent a stamp or has settled at it, it holds only one view and
  one live set at this stamp.
- **agreement**: if a group has converged at two nodes at the same stamp, they hold the same view. This is
  checked if both hold a common node alive, as that node has held only one view at this stamp. A node does not
  count if others have accepted datagrams of its clone, which may have held another view.
- **digest**: different views have different digests.

Others may have accepted datagrams of a node's clone. What the clone has held then counts as held by the node.

A node that has forgotten a group begins again at stamp 1. From then on, only its later stamps are compared,
and nodes need not agree about that group.

The views are compared by hashes that `holdings.py` computes, not by the library's digests.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import Holdings, Mark, Position, alive_of


class Settled:
    """Checks converged views."""

    def __init__(self, holdings: Holdings, tally: Counter[str]) -> None:
        self._holdings = holdings
        self._tally = tally
        self._positions: dict[NodeId, dict[Scope, Position]] = defaultdict(dict)
        self._used: dict[NodeId, dict[Scope, bool]] = defaultdict(dict)
        """Whether the stamps of these positions were used."""
        self._settled: dict[NodeId, dict[Scope, Position]] = defaultdict(dict)
        self._agreed: dict[tuple[Scope, int], dict[Mark, list[tuple[frozenset[NodeId], str]]]] = defaultdict(
            dict
        )
        self._begun_anew: set[Scope] = set()
        self._meanings: dict[tuple[Scope, int, int], Mark] = {}

    def forgotten(self, process: Process, register: Register) -> None:
        """Record that a node has forgotten a register."""
        if isinstance(register, GroupRegister):
            self._begun_anew.add(register.group)
            self._positions[process.node.node_id].pop(register.group, None)
            self._settled[process.node.node_id].pop(register.group, None)

    def look(self, process: Process) -> None:
        """Check all scopes of a node after a call: each group, the cluster view, and all views together."""
        node = process.node
        convergence = node._convergence
        been = self._holdings[node.node_id].been
        if _is_amid_a_turn(process):
            # The node may have sent others these stamps. Registers that it has just received change its views
            # only at the end of the turn.
            been.update(
                (scope, (each.stamp, each.digest, each.live)) for scope, each in convergence._scopes.items()
            )
            return
        positions, settled = self._positions[node.node_id], self._settled[node.node_id]
        for scope, each in convergence._scopes.items():
            now = (each.stamp, each.digest, each.live)
            before = positions.get(scope)
            if before != now:
                if before is not None and now[0] < before[0] + self._used[node.node_id][scope]:
                    raise Broken(
                        "order", f"{process.name}: {_named(scope)} went from (stamp, D, L) {before} to {now}"
                    )
                positions[scope] = now
                been.add((scope, now))
            self._used[node.node_id][scope] = each.is_used
            if scope not in convergence.open and each.is_used and settled.get(scope) != now:
                self._check(process, scope, now, each.bits)

    def look_at_clone(self, process: Process) -> None:
        """Record which views a clone holds, and at which stamps."""
        if not _is_amid_a_turn(process):
            been = self._holdings.of_clone(process).been
            for scope, each in process.node._convergence._scopes.items():
                been.add((scope, (each.stamp, each.digest, each.live)))

    def who_did_not_witness(self, process: Process, scope: Scope) -> str | None:
        """The first node that a process holds alive, and that has not held its view of a scope at its stamp.

        It is enough if all nodes have held all views together, at the stamp of these. Returns `None` if there
        is no such node.
        """
        alive = alive_of(process.node.state.replica)
        positions = self._positions[process.node.node_id]
        who = self._who_was_not_at(scope, positions.get(scope), alive)
        return who and self._who_was_not_at(WHOLE, positions.get(WHOLE), alive)

    def _who_was_not_at(self, scope: Scope, position: Position | None, nodes: Iterable[NodeId]) -> str | None:
        for node_id in nodes:
            named = self._holdings.in_name_of(node_id)
            if position is None or not any((scope, position) in each.been for each in named):
                return self._holdings[node_id].process.name if node_id in self._holdings else node_id.hex()
        return None

    def _has_one_voice(self, nodes: Iterable[NodeId]) -> bool:
        """Whether any of these nodes has no clone whose datagrams others have accepted."""
        return any(len(self._holdings.in_name_of(each)) < 2 for each in nodes)

    def _check(self, process: Process, scope: Scope, now: Position, bits: int) -> None:
        node = process.node
        replica = node.state.replica
        live = node.state.live
        if now[2] != live.digest:
            return  # it has converged for an older live set, and no node has asked since
        if bits.bit_count() < len(live) - len(live.suspects):
            return
        alive = frozenset(alive_of(replica))
        held = {node_id for place, node_id in enumerate(live.ids) if bits >> place & 1}
        if not alive <= held:
            return  # the node has not begun with this live set, and does not say that it has converged
        self._settled[node.node_id][scope] = now
        # If there is only one node, its views converge at once. That tests nothing.
        self._tally["settled reports"] += len(live) > 1
        self._tally[f"settled {'group' if isinstance(scope, str) else _named(scope)}"] += 1
        name = self._holdings.who_never_held(process, scope)
        if name is not None:
            raise Broken("truth", f"{process.name} settled {_named(scope)}, but {name} never held this view")
        if who := self._who_was_not_at(scope, now, alive):
            raise Broken(
                "truth",
                f"{process.name} settled {_named(scope)}, but {who} never held this view at stamp {now[0]}, "
                "at most some time before",
            )
        mark = self._holdings[node.node_id].of(scope)
        meaning = self._meanings.setdefault((scope, now[1], now[2] if scope in (ROOT, WHOLE) else 0), mark)
        if meaning != mark:
            raise Broken("digest", f"{process.name}: one digest of {_named(scope)} for two views")
        if scope in self._begun_anew:
            return
        agreed = self._agreed[scope, now[0]]
        for other, settlers in agreed.items():
            if other == mark:
                continue
            for others, who in settlers:
                if self._has_one_voice(alive & others):
                    raise Broken(
                        "agreement",
                        f"{process.name} and {who} settled {_named(scope)} differently at stamp {now[0]}",
                    )
        agreed.setdefault(mark, []).append((alive, process.name))


def _is_amid_a_turn(process: Process) -> bool:
    """Whether a node has received registers that change its views only at the end of the turn."""
    node, state = process.node, process.node.state
    root = (state.epochs_digest, state.live.version)
    return bool(state.views.touched) or node._settler._root_seen != root


def _named(scope: Scope) -> str:
    if isinstance(scope, str):
        return scope
    return "root" if scope == ROOT else "whole"
