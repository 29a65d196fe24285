"""Checks the events that a node emits to its application.

- **truth**: if an event is marked converged, every node that the emitter considers alive has had the same
  version of that view (see `convergence.py`).
- **alternation**: a group is created before its members join, and deleted after they leave. Joins and leaves
  alternate for each member and node, and capabilities change only while a member is joined.
- **sum**: after each batch, replaying all events so far reproduces the node's state.
"""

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
from gossipgroups.protocol.convergence.scopes import epoch_scope
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.wire.messages import ROOT, Scope
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.convergence import ConvergenceCheck
from sims.invariants.holdings import Histories, alive_of, is_live, view_of


class Reported:
    """The state reconstructed from one node's events."""

    def __init__(self) -> None:
        self.members: dict[str, set[str]] = defaultdict(set)
        self.exists: dict[str, bool] = defaultdict(bool)
        self.nodes: set[NodeId] = set()
        self.group_history: set[int] = {0}


class Reports:
    """Checks each node's events against the state of the cluster."""

    def __init__(self, histories: Histories, convergence: ConvergenceCheck, tally: Counter[str]) -> None:
        self._histories = histories
        self._convergence_check = convergence
        self._tally = tally
        self._reported: dict[NodeId, Reported] = defaultdict(Reported)
        self.count = 0
        """The number of group events emitted."""

    def __getitem__(self, node_id: NodeId) -> Reported:
        return self._reported[node_id]

    def record_groups(self, process: Process) -> None:
        """Record which groups exist according to a node."""
        node_id = process.node.node_id
        self._reported[node_id].group_history.add(self._histories[node_id].groups)

    def check(self, process: Process, events: Sequence[Event]) -> None:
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
            self._check_live_set(process, reported)
        if group_events:
            self.count += len(group_events)
            self._group_events(process, reported, group_events)

    def check_groups_converged(self, process: Process, group: str, claim: object) -> None:
        """Check that every node considered alive has had the same epoch of a group, or set of groups."""
        if self._histories.find_node_without_view(process, epoch_scope(group)) is None:
            return
        groups = self._histories[process.node.node_id].groups
        for other in alive_of(process.node.state.replica):
            if other not in self._histories or groups not in self._reported[other].group_history:
                raise Broken("truth", f"{process.name}: {claim}, but {other.hex()} never had these groups")

    def check_view_converged(self, process: Process, group: str, claim: object) -> None:
        """Check that every node considered alive has had the same view of a group."""
        name = self._histories.find_node_without_view(process, group)
        if name is not None:
            raise Broken("truth", f"{process.name}: {claim}, but {name} never had this view")

    def _group_events(self, process: Process, reported: Reported, events: list[GroupEvent]) -> None:
        last_deleted = {
            event.group_id: index for index, event in enumerate(events) if isinstance(event, GroupDeleted)
        }
        views: dict[str, GroupEvent | None] = {}
        groups: dict[str, GroupEvent] = {}
        for index, event in enumerate(events):
            self._alternate(process, reported, event)
            if isinstance(event, GroupCreated | GroupDeleted) or index < last_deleted.get(event.group_id, -1):
                if event.converged:
                    groups[event.group_id] = event
            else:
                views[event.group_id] = event if event.converged else views.get(event.group_id)
        for group, event in groups.items():
            self.check_groups_converged(process, group, event)
            if self._convergence_check.find_non_witness(process, epoch_scope(group)) is not None:
                self._witnessed(process, ROOT, event)
        for group, converged in views.items():
            if converged is not None:
                self.check_view_converged(process, group, converged)
                self._witnessed(process, group, converged)
            actual = set(view_of(process.node.state.replica, group))
            if reported.members[group] != actual:
                raise Broken(
                    "sum",
                    f"{process.name}: reported {sorted(reported.members[group])} in {group}, "
                    f"but its view is {sorted(actual)}",
                )

    def _witnessed(self, process: Process, scope: Scope, claim: object) -> None:
        """Check that every node considered alive has had the same version of the view."""
        name = self._convergence_check.find_non_witness(process, scope)
        if name is not None:
            raise Broken("truth", f"{process.name}: {claim}, but {name} never had this version of the view")

    def _alternate(self, process: Process, reported: Reported, event: GroupEvent) -> None:
        members, exists = reported.members[event.group_id], reported.exists[event.group_id]
        match event:
            case MemberJoinedGroup():
                valid = exists and event.member_id not in members
                members.add(event.member_id)
            case MemberLeftGroup():
                valid = exists and event.member_id in members
                members.discard(event.member_id)
                self._tally[event.reason] += 1
            case MemberCapabilitiesUpdated():
                valid = exists and event.member_id in members
            case GroupCreated():
                valid = not exists and not members
                reported.exists[event.group_id] = True
            case _:
                valid = exists and not members
                reported.exists[event.group_id] = False
        if not valid:
            raise Broken(
                "alternation",
                f"{process.name}: {event} out of order (exists: {exists}, members: {sorted(members)})",
            )

    def _check_live_set(self, process: Process, reported: Reported) -> None:
        nodes = process.node.state.replica.nodes
        live = {node_id for node_id, node in nodes.items() if is_live(node)} - {process.node.node_id}
        if reported.nodes != live and is_live(process.node.state.own):  # its leave ends these events
            raise Broken("sum", f"{process.name}: node events do not match its live set")


def _node_event(process: Process, reported: Reported, event: NodeEvent) -> None:
    exists = event.node_id in reported.nodes
    if exists == isinstance(event, NodeJoined):
        raise Broken("alternation", f"{process.name}: {event} out of order (known: {exists})")
    if isinstance(event, NodeJoined):
        reported.nodes.add(event.node_id)
    elif not isinstance(event, NodeSuspected):
        reported.nodes.discard(event.node_id)
