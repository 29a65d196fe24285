"""Checks the events that a node reports to its application.

- **truth**: if an event says that a view has converged, all nodes that this node holds alive have held that
  view. They have held it at the node's current stamp (`settled.py`).
- **alternation**: a group is created before its members join, and is deleted after they have left. Each
  member joins and leaves in turn. Its capabilities change only in between. Nodes join and leave in turn, too.
- **sum**: after each report, all events so far add up to what the node holds.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from gossipgroups.events import (
    Event,
    GroupCreated,
    GroupDeleted,
    GroupEvent,
    MemberCapabilitiesUpdated,
    MemberJoinedGroup,
    MemberLeftGroup,
    NodeEvent,
    NodeJoined,
    NodeSuspected,
)
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.wire.messages import ROOT, Scope
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.convergence import Settled
from sims.invariants.holdings import Holdings, alive_of, is_live, view_of


class Reported:
    """What the events of one node add up to."""

    def __init__(self) -> None:
        self.members: dict[str, set[str]] = defaultdict(set)
        self.exists: dict[str, bool] = defaultdict(bool)
        self.nodes: set[NodeId] = set()
        self.groups_had: set[int] = {0}


class Reports:
    """Checks events."""

    def __init__(self, holdings: Holdings, settled: Settled, tally: Counter[str]) -> None:
        self._holdings = holdings
        self._settled = settled
        self._tally = tally
        self._reported: dict[NodeId, Reported] = defaultdict(Reported)
        self.count = 0
        """How many events about groups were reported."""

    def __getitem__(self, node_id: NodeId) -> Reported:
        return self._reported[node_id]

    def held(self, process: Process) -> None:
        """Record which groups exist according to a node."""
        node_id = process.node.node_id
        self._reported[node_id].groups_had.add(self._holdings[node_id].groups)

    def tell(self, process: Process, events: Sequence[Event]) -> None:
        """Check the events that a node returns after a call."""
        reported = self._reported[process.node.node_id]
        group_events = []
        for event in events:
            if isinstance(event, GroupEvent):
                self._tally[type(event).__name__ + ("" if event.converged else " unconverged")] += 1
                group_events.append(event)
            elif isinstance(event, NodeEvent) and event.node_id != process.node.node_id:
                self._tally[type(event).__name__] += 1
                _node_event(process, reported, event)
        if len(group_events) < len(events):
            self._nodes_add_up(process, reported)
        if group_events:
            self.count += len(group_events)
            self._group_events(process, reported, group_events)

    def true_groups(self, process: Process, what: object) -> None:
        """Check that for every node that this one holds alive, the same groups have existed at some time."""
        groups = self._holdings[process.node.node_id].groups
        for other in alive_of(process.node.state.replica):
            if other not in self._holdings or groups not in self._reported[other].groups_had:
                raise Broken("truth", f"{process.name}: {what}, but {other.hex()} never held these groups")

    def true_view(self, process: Process, group: str, what: object) -> None:
        """Check that every node that this one holds alive has held the same view of a group."""
        name = self._holdings.who_never_held(process, group)
        if name is not None:
            raise Broken("truth", f"{process.name}: {what}, but {name} never held this view")

    def _group_events(self, process: Process, reported: Reported, events: list[GroupEvent]) -> None:
        last_deleted = {each.group_id: at for at, each in enumerate(events) if isinstance(each, GroupDeleted)}
        views: dict[str, GroupEvent | None] = {}
        groups: GroupEvent | None = None
        for at, event in enumerate(events):
            self._alternate(process, reported, event)
            if isinstance(event, GroupCreated | GroupDeleted) or at < last_deleted.get(event.group_id, -1):
                groups = event if event.converged else groups
            else:
                views[event.group_id] = event if event.converged else views.get(event.group_id)
        if groups is not None:
            self.true_groups(process, groups)
            self._witnessed(process, ROOT, groups)
        for group, converged in views.items():
            if converged is not None:
                self.true_view(process, group, converged)
                self._witnessed(process, group, converged)
            held = set(view_of(process.node.state.replica, group))
            if reported.members[group] != held:
                raise Broken(
                    "sum",
                    f"{process.name}: told {sorted(reported.members[group])} of {group}, "
                    f"holds {sorted(held)}",
                )

    def _witnessed(self, process: Process, scope: Scope, what: object) -> None:
        """Check that every node that this one holds alive has held the same view at the same stamp."""
        who = self._settled.who_did_not_witness(process, scope)
        if who is not None:
            raise Broken("truth", f"{process.name}: {what}, but {who} held this at most some time before")

    def _alternate(self, process: Process, reported: Reported, event: GroupEvent) -> None:
        members, there = reported.members[event.group_id], reported.exists[event.group_id]
        match event:
            case MemberJoinedGroup():
                right = there and event.member_id not in members
                members.add(event.member_id)
            case MemberLeftGroup():
                right = there and event.member_id in members
                members.discard(event.member_id)
                self._tally[event.reason] += 1
            case MemberCapabilitiesUpdated():
                right = there and event.member_id in members
            case GroupCreated():
                right = not there and not members
                reported.exists[event.group_id] = True
            case _:
                right = there and not members
                reported.exists[event.group_id] = False
        if not right:
            raise Broken(
                "alternation",
                f"{process.name}: {event} out of turn (exists: {there}, members: {sorted(members)})",
            )

    def _nodes_add_up(self, process: Process, reported: Reported) -> None:
        nodes = process.node.state.replica.nodes
        live = {node_id for node_id, each in nodes.items() if is_live(each)} - {process.node.node_id}
        if reported.nodes != live:
            raise Broken("sum", f"{process.name}: node events do not add up to its live set")


def _node_event(process: Process, reported: Reported, event: NodeEvent) -> None:
    there = event.node_id in reported.nodes
    if there == isinstance(event, NodeJoined):
        raise Broken("alternation", f"{process.name}: {event} out of turn (there: {there})")
    if isinstance(event, NodeJoined):
        reported.nodes.add(event.node_id)
    elif not isinstance(event, NodeSuspected):
        reported.nodes.discard(event.node_id)
