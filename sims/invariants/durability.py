"""Checks that applications' joins and leaves are not lost.

Once the cluster is quiescent:

- **joins**: a joined member is in every view, owned by its node, until its application leaves or a caller
  that observed that particular join removes it.
- **leaves**: a member that left or was removed in this way is in no view. `LeaveAll(None)` is a leave of
  each member of its node, except job claims.
- **updates**: a member has the capabilities that its application set last.
- **one holder**: if several running processes joined with the same member id, one of them is in every view.
  The others were notified, by a rejected join or a leave event.
- **groups**: a group that was deleted while empty stays deleted until it is created again.

The model follows application calls, outcomes and events. It reads registers only to determine what a caller
could observe.

Either result is acceptable in these cases:

- The caller had received the join, but it was not visible at the time of the removal.
- The caller crashed, or its tombstone expired, before the member's node received the removal.
- The member's node has since garbage-collected registers of the group. After a longer partition, peers may
  resurrect the member.
- The deletion of a group was concurrent with a creation that had not converged.
- Peers accepted datagrams from a clone of the node, which still has members that have since left.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.convergence.operations import Applied, Done, Outcome, Refused
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, LeaveAll, Update
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, Register
from sims.engine import Process
from sims.invariants.holdings import Histories, Pair, view_of

MemberKey = tuple[str, str]
"""A group and a member id."""


@dataclass(slots=True, eq=False)
class Removal:
    """The removal of another process's member, by a caller that observed its join."""

    caller: Process
    register: MembershipRegister
    """The tombstone that the caller wrote."""
    has_arrived: bool = False
    """Whether the member's node has received the tombstone."""
    is_expired: bool = False
    """Whether the caller has since garbage-collected registers of this group."""

    @property
    def is_certain(self) -> bool:
        """Whether the member's node has received this removal, or eventually will."""
        return self.has_arrived or (self.caller.running and not self.is_expired)


@dataclass(slots=True, eq=False)
class TrackedJoin:
    """An accepted join that the application has not yet undone by leaving."""

    process: Process
    number: int
    """The operation number."""
    capabilities: bytes | None
    """The most recently set capabilities, or `None` if that update was later rejected."""
    since: int
    """The clock of the first membership record that this join wrote."""
    known_to: set[NodeId] = field(default_factory=set)
    """The peers that have received this membership record."""
    removals: list[Removal] = field(default_factory=list)
    is_ambiguous: bool = False
    """Whether the member may legitimately be either present or absent."""
    saw_rival: bool = False
    """Whether the member's node has seen another running process use the same member id."""
    is_reported_gone: bool = False
    """Whether the member's most recent join or leave event was a leave."""

    @property
    def is_removed(self) -> bool:
        """Whether a caller that observed this join has definitely removed the member."""
        return any(removal.is_certain for removal in self.removals)

    @property
    def is_required(self) -> bool:
        """Whether the member must be present."""
        return not self.removals and not self.is_ambiguous


class DurabilityCheck:
    """Checks joins and leaves."""

    def __init__(self, histories: Histories, tally: Counter[str]) -> None:
        self._histories = histories
        self._tally = tally
        self._joins: dict[MemberKey, dict[NodeId, TrackedJoin]] = defaultdict(dict)
        self._joiners: dict[MemberKey, set[NodeId]] = defaultdict(set)
        """All nodes that have ever joined."""
        self._epochs: dict[str, int] = {}
        """The highest epoch of each group on any node."""
        self._creating: dict[str, dict[tuple[NodeId, int], Process]] = defaultdict(dict)
        """For each group, the processes whose create operation is still converging, by node id and number."""
        self._deleted: dict[str, Process] = {}
        """Groups that must stay deleted, and the process that deleted each."""
        self._collected: set[tuple[NodeId, str]] = set()
        """(node, group) pairs for which the node has garbage-collected registers."""

    def changed(self, process: Process, pairs: list[Pair]) -> None:
        """Record which nodes have received each join and removal."""
        own_id = process.node.node_id
        for _, new in pairs:
            if isinstance(new, MembershipRegister):
                joins = self._joins.get((new.group, new.member))
                if not joins:
                    continue
                mine, theirs = joins.get(own_id), joins.get(new.node_id)
                if new.capabilities is None:
                    for removal in mine.removals if mine else ():
                        removal.has_arrived |= removal.register == new
                elif theirs is not mine:
                    if theirs is not None and new.clock >= theirs.since:
                        theirs.known_to.add(own_id)
                    if mine is not None and self._histories[new.node_id].process.running:
                        mine.saw_rival = True
            elif isinstance(new, GroupRegister):
                self._epochs[new.group] = max(self._epochs.get(new.group, 0), new.epoch)

    def forgotten(self, process: Process, register: Register) -> None:
        """Record that a node garbage-collected a register, so members that it removed may reappear."""
        if isinstance(register, GroupRegister | MembershipRegister):
            self._deleted.pop(register.group, None)
            self._collected.add((process.node.node_id, register.group))
            for joined in self._joins_of(register.group):
                for removal in joined.removals:
                    removal.is_expired |= removal.caller is process

    def clone_acted(self) -> None:
        """Mark all joins so far as ambiguous, because a clone applied one of the original's operations.

        The operation was pending at the time of cloning, and the clone's view of the group is unknown.
        """
        for joins in self._joins.values():
            for joined in joins.values():
                joined.is_ambiguous = True

    def reported(self, process: Process, events: Sequence[Event]) -> None:
        """Record the events that an application receives about its own members."""
        own_id = process.node.node_id
        for event in events:
            if isinstance(event, MemberLeftGroup | MemberJoinedGroup):
                joined = self._joins.get((event.group_id, event.member_id), {}).get(own_id)
                if joined is None:
                    continue
                if isinstance(event, MemberLeftGroup):
                    joined.is_reported_gone = True
                elif joined.is_reported_gone:
                    current = view_of(process.node.state.replica, event.group_id).get(event.member_id)
                    joined.is_reported_gone = current is None or current.node_id != own_id

    def ended(self, process: Process, pairs: list[Pair], outcomes: Sequence[Outcome]) -> None:
        """Record operation outcomes. `pairs` lists the registers that changed in this call."""
        applied = sum(isinstance(outcome, Applied) for outcome in outcomes)
        previous = _previous_records(pairs) if applied else {}
        visible = dict(previous)
        for outcome in outcomes:
            command = process.operations.get(outcome.number)
            if isinstance(outcome, Applied):
                if isinstance(command, Join) and visible.get(key := (command.group, command.member)) is None:
                    visible[key] = previous.get(key)  # a leave in the same call has not reset the clock
                self._applied(process, command, outcome.number, visible, is_only=applied == 1)
            elif isinstance(outcome, Done) and isinstance(command, Create):
                self._creating[command.group].pop((process.node.node_id, outcome.number), None)
            elif isinstance(outcome, Refused) and isinstance(command, Join):
                joins = self._joins[command.group, command.member]
                joined = joins.get(process.node.node_id)
                if joined is not None and joined.number == outcome.number:
                    self._tally["join refused afterwards"] += 1
                    del joins[process.node.node_id]
            elif isinstance(outcome, Refused) and isinstance(command, Update):
                joined = self._joins[command.group, command.member].get(process.node.node_id)
                if joined is not None:
                    joined.capabilities = None

    def complaints(self, processes: Iterable[Process]) -> list[str]:
        """Describe any lost joins and leaves. Pass all running processes of a quiescent cluster."""
        processes = list(processes)
        running = {process.node.node_id: process for process in processes}
        problems: list[str] = []
        groups = dict.fromkeys([*self._epochs, *(group for group, _ in self._joins)])
        for group in groups:
            for process in processes:
                view = view_of(process.node.state.replica, group)
                problems += self._unexpected(process, group, view, running)
                problems += self._missing(process, group, view)
                if problems:
                    return problems  # the other processes have identical registers
        return problems + list(self._resurrected(processes))

    def count(self) -> None:
        """Add the number of members that must be present to the coverage counters."""
        for joins in self._joins.values():
            for joined in joins.values():
                self._tally["join owed at rest"] += joined.process.running and joined.is_required

    def _applied(
        self,
        process: Process,
        command: Command | None,
        number: int,
        visible: dict[MemberKey, MembershipRegister | None],
        *,
        is_only: bool,
    ) -> None:
        records = process.node.state.replica.records
        match command:
            case Update(group, member, capabilities):
                joined = self._joins[group, member].get(process.node.node_id)
                if joined is not None:
                    joined.capabilities = capabilities
            case Join(group, member, capabilities):
                key = (group, member)
                before, now = visible.get(key), records.get(group, {}).get(member)
                # If one call applied several operations, only the last register is visible.
                first = now if is_only else before
                since = 1 if first is None else first.clock + (not is_only)
                self._joined(process, key, number, capabilities, since)
                visible[key] = now
                self._deleted.pop(group, None)
            case Leave(group, member, own):
                key = (group, member)
                now = records.get(group, {}).get(member)
                seen = visible.get(key, now)
                self._left(process, key, None if own else seen, now)
                visible[key] = None
            case LeaveAll(member):
                for key in [candidate for candidate in self._joins if member in (None, candidate[1])]:
                    is_exempt = member is None and key[0] in CLAIM_GROUPS
                    if process.node.node_id in self._joins[key] and not is_exempt:
                        self._tally["member expired"] += member is None
                        self._left(process, key, None, None)
                        visible[key] = None
            case Create(group):
                self._deleted.pop(group, None)
                self._creating[group][process.node.node_id, number] = process
            case Delete(group):
                self._record_delete(process, group)

    def _joined(self, process: Process, key: MemberKey, number: int, capabilities: bytes, since: int) -> None:
        joins, own_id = self._joins[key], process.node.node_id
        for node_id in [owner for owner, joined in joins.items() if not joined.process.running]:
            del joins[node_id]
        self._tally["member id of two processes"] += len(joins) > (own_id in joins)
        joins[own_id] = TrackedJoin(process, number, capabilities, since)
        self._joiners[key].add(own_id)

    def _left(
        self,
        process: Process,
        key: MemberKey,
        seen: MembershipRegister | None,
        written: MembershipRegister | None,
    ) -> None:
        """Record that an application removed a local or remote member.

        This also ends the application's own join with that member id, if any.
        """
        joins, own_id = self._joins[key], process.node.node_id
        joins.pop(own_id, None)
        for node_id, joined in joins.items():
            if (
                written is not None
                and seen is not None
                and seen.capabilities is not None
                and seen.node_id == node_id
                and seen.clock >= joined.since
            ):
                self._tally["member taken out by another"] += joined.process.running
                joined.removals.append(Removal(process, written))
            elif own_id in joined.known_to:
                joined.is_ambiguous = True

    def _record_delete(self, process: Process, group: str) -> None:
        """Record that an application deleted a group.

        The group must stay deleted unless another process concurrently joined or created it.
        """
        register = process.node.state.replica.groups[group]
        active = (joined for joined in self._joins_of(group) if joined.process.running)
        unknown = any(not any(removal.has_arrived for removal in joined.removals) for joined in active)
        creating = (creator is not process and creator.running for creator in self._creating[group].values())
        if register.epoch == self._epochs.get(group) and not unknown and not any(creating):
            self._deleted[group] = process

    def _joins_of(self, group: str) -> Iterator[TrackedJoin]:
        for (name, _), joins in self._joins.items():
            if name == group:
                yield from joins.values()

    def _has_clone(self, key: MemberKey) -> bool:
        """Return whether any node that ever joined with this key has an accepted clone."""
        return any(len(self._histories.attributed_to(node_id)) > 1 for node_id in self._joiners.get(key, ()))

    def _unexpected(
        self,
        process: Process,
        group: str,
        view: dict[str, MembershipRegister],
        running: dict[NodeId, Process],
    ) -> Iterator[str]:
        """Describe members that should be absent or have the wrong capabilities."""
        for member, record in view.items():
            key, holder = (group, member), running.get(record.node_id)
            joined = self._joins.get(key, {}).get(record.node_id)
            where = f"{process.name} shows {member} in {group}"
            collected = (record.node_id, group) in self._collected
            if holder is None or collected or self._has_clone(key):
                continue
            if joined is None:
                yield f"leaves: {where}, but {holder.name} left or its join was rejected"
            elif joined.is_removed and not joined.is_ambiguous:
                callers = ", ".join(removal.caller.name for removal in joined.removals)
                yield f"leaves: {where}, but {callers} observed the join by {holder.name} and removed it"
            elif joined.capabilities not in (None, record.capabilities) and not joined.is_ambiguous:
                yield (
                    f"updates: {where} with {record.capabilities!r}, but the application of {holder.name} "
                    f"last set {joined.capabilities!r}"
                )

    def _missing(self, process: Process, group: str, view: dict[str, MembershipRegister]) -> Iterator[str]:
        """Describe members that should be present but are absent."""
        for key, joins in self._joins.items():
            name, member = key
            if name != group or self._has_clone(key):
                continue
            record = view.get(member)
            holder = record and record.node_id
            for node_id, joined in joins.items():
                if node_id == holder or not joined.process.running or not joined.is_required:
                    continue
                request = f"{joined.process.name} joined: {joined.process.operations[joined.number]}"
                if holder is None and not (joined.is_reported_gone and joined.saw_rival):
                    yield f"joins: {process.name} is missing {member} in {group}, but {request}"
                elif not joined.is_reported_gone:
                    where = f"{process.name} shows {member} in {group} as owned by another node"
                    yield f"one holder: {where}, although {request} and was not notified"

    def _resurrected(self, processes: Iterable[Process]) -> Iterator[str]:
        """Describe deleted groups that still exist."""
        for group, caller in self._deleted.items():
            if not caller.running or any(self._has_clone(key) for key in self._joiners if key[0] == group):
                continue
            for process in processes:
                register = process.node.state.replica.groups.get(group)
                if register is not None and register.epoch % 2:
                    yield f"groups: {process.name} still has group {group}, but {caller.name} deleted it"


def _previous_records(pairs: list[Pair]) -> dict[MemberKey, MembershipRegister | None]:
    """Return the previous values of the membership records that changed in a call."""
    return {
        (new.group, new.member): old if isinstance(old, MembershipRegister) else None
        for old, new in pairs
        if isinstance(new, MembershipRegister)
    }
