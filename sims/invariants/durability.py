"""Checks that joins and leaves of applications are not lost.

At rest:

- **joins**: a member is in every view under its own node if its application has joined it. This ends when the
  application leaves, or when another caller takes the member out. That caller must have seen this very join.
- **leaves**: a member that was taken out in this way, or that has left by itself, is in no view.
- **updates**: a member has the capabilities that its application gave it last.
- **one holder**: if several running processes have joined under one member id, one of them is in every view.
  Each other one knows that it is not: its join was refused, or an event says that its member is gone.
- **groups**: a group does not exist if it was deleted while empty, and nobody has created it since.

The check follows the calls of applications, their outcomes and their events. It reads registers only to find
out what a caller could see.

In these cases the member may be there or not, and both are right:

- The caller had received the join, but did not see it when it took the member out.
- The caller has crashed, or has forgotten the leave, before the node of the member received the leave.
- The node of the member has forgotten registers of the group since. In a longer partition, others may still
  hold the member, and bring it back.
- Another process was creating the group when it was deleted, and not all nodes knew of that.
- Others have accepted datagrams of a clone of the node. It remembers members that have left the node since.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field

from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.convergence.operations import Applied, Done, Outcome, Refused
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, LeaveAll, Update
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, PresenceRegister, Register
from sims.engine import Process
from sims.invariants.holdings import Holdings, Pair, view_of

Seat = tuple[str, str]
"""A group and a member id."""


@dataclass(slots=True, eq=False)
class Removal:
    """A leave by a caller who saw the join of another process."""

    caller: Process
    register: PresenceRegister
    """The leave that the caller has written."""
    has_arrived: bool = False
    """Whether the node of the member has held this register."""
    is_forgotten: bool = False
    """Whether the caller has dropped registers of this group since."""

    @property
    def is_certain(self) -> bool:
        """Whether the node of the member knows of this leave, or will know of it once all is at rest."""
        return self.has_arrived or (self.caller.running and not self.is_forgotten)


@dataclass(slots=True, eq=False)
class Joined:
    """A join that was not refused, and whose application has not left since."""

    process: Process
    number: int
    """The number of the operation."""
    capabilities: bytes | None
    """What the application gave the member last. `None` if that was refused after all."""
    since: int
    """The clock of the first presence that the join has written. Later ones have higher clocks."""
    known_to: set[NodeId] = field(default_factory=set)
    """Other nodes that have held this presence."""
    removals: list[Removal] = field(default_factory=list)
    is_doubtful: bool = False
    """Whether the member may be there or not, as both are right."""
    saw_rival: bool = False
    """Whether its node has held a presence of another running process under the same member id."""
    is_reported_gone: bool = False
    """Whether an event has reported that the member is gone, and none since that it is back."""

    @property
    def is_over(self) -> bool:
        """Whether somebody who saw this join has ended it."""
        return any(each.is_certain for each in self.removals)

    @property
    def is_owed(self) -> bool:
        """Whether the member must be there."""
        return not self.removals and not self.is_doubtful


class Kept:
    """Checks joins and leaves."""

    def __init__(self, holdings: Holdings, tally: Counter[str]) -> None:
        self._holdings = holdings
        self._tally = tally
        self._joins: dict[Seat, dict[NodeId, Joined]] = defaultdict(dict)
        self._joiners: dict[Seat, set[NodeId]] = defaultdict(set)
        """All nodes that have ever joined."""
        self._epochs: dict[str, int] = {}
        """The highest epoch of each group that any node has held."""
        self._making: dict[str, dict[tuple[NodeId, int], Process]] = defaultdict(dict)
        """The processes that have created a group which not all others know yet, by node and operation."""
        self._deleted: dict[str, Process] = {}
        """Groups that must be gone, and the process that has deleted each."""
        self._forgetful: set[tuple[NodeId, str]] = set()
        """Nodes that have forgotten registers of a group."""

    def changed(self, process: Process, pairs: list[Pair]) -> None:
        """Record which nodes receive a join, or its end."""
        me = process.node.node_id
        for _, new in pairs:
            if isinstance(new, PresenceRegister):
                joins = self._joins.get((new.group, new.member))
                if not joins:
                    continue
                mine, theirs = joins.get(me), joins.get(new.node_id)
                if new.capabilities is None:
                    for removal in mine.removals if mine else ():
                        removal.has_arrived |= removal.register == new
                elif theirs is not mine:
                    if theirs is not None and new.clock >= theirs.since:
                        theirs.known_to.add(me)
                    if mine is not None and self._holdings[new.node_id].process.running:
                        mine.saw_rival = True
            elif isinstance(new, GroupRegister):
                self._epochs[new.group] = max(self._epochs.get(new.group, 0), new.epoch)

    def forgotten(self, process: Process, register: Register) -> None:
        """Record that a node has forgotten a register. Members that it has taken out may then come back."""
        if isinstance(register, GroupRegister | PresenceRegister):
            self._deleted.pop(register.group, None)
            self._forgetful.add((process.node.node_id, register.group))
            for joined in self._in(register.group):
                for removal in joined.removals:
                    removal.is_forgotten |= removal.caller is process

    def clone_acted(self) -> None:
        """Accept any result for all joins so far, as a clone has carried out an operation of the original.

        It was waiting when the clone was made. What the clone saw in the group is not known.
        """
        for joins in self._joins.values():
            for joined in joins.values():
                joined.is_doubtful = True

    def reported(self, process: Process, events: Sequence[Event]) -> None:
        """Record the events that an application gets about its own members."""
        me = process.node.node_id
        for event in events:
            if isinstance(event, MemberLeftGroup | MemberJoinedGroup):
                joined = self._joins.get((event.group_id, event.member_id), {}).get(me)
                if joined is None:
                    continue
                if isinstance(event, MemberLeftGroup):
                    joined.is_reported_gone = True
                elif joined.is_reported_gone:
                    held = view_of(process.node.state.replica, event.group_id).get(event.member_id)
                    joined.is_reported_gone = held is None or held.node_id != me

    def ended(self, process: Process, pairs: list[Pair], outcomes: Sequence[Outcome]) -> None:
        """Record the outcomes of an application's operations. `pairs`: the registers changed in this call."""
        applied = sum(isinstance(each, Applied) for each in outcomes)
        shown = _before(pairs) if applied else {}
        for outcome in outcomes:
            command = process.operations.get(outcome.number)
            if isinstance(outcome, Applied):
                self._applied(process, command, outcome.number, shown, is_only=applied == 1)
            elif isinstance(outcome, Done) and isinstance(command, Create):
                self._making[command.group].pop((process.node.node_id, outcome.number), None)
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
        """Which joins and leaves were lost. The processes must be at rest, and all that run."""
        processes = list(processes)
        running = {each.node.node_id: each for each in processes}
        wanting: list[str] = []
        groups = dict.fromkeys([*self._epochs, *(group for group, _ in self._joins)])
        for group in groups:
            for process in processes:
                view = view_of(process.node.state.replica, group)
                wanting += self._ghosts(process, group, view, running)
                wanting += self._missing(process, group, view)
                if wanting:
                    return wanting  # the other processes hold the same registers
        return wanting + list(self._risen(processes))

    def count(self) -> None:
        """Count the members that must be there."""
        for joins in self._joins.values():
            for joined in joins.values():
                self._tally["join owed at rest"] += joined.process.running and joined.is_owed

    def _applied(
        self,
        process: Process,
        command: Command | None,
        number: int,
        shown: dict[Seat, PresenceRegister | None],
        *,
        is_only: bool,
    ) -> None:
        presences = process.node.state.replica.presences
        match command:
            case Update(group, member, capabilities):
                joined = self._joins[group, member].get(process.node.node_id)
                if joined is not None:
                    joined.capabilities = capabilities
            case Join(group, member, capabilities):
                seat = (group, member)
                before, now = shown.get(seat), presences.get(group, {}).get(member)
                # If one call has applied several operations, only the last register can be seen.
                first = now if is_only else before
                since = 1 if first is None else first.clock + (not is_only)
                self._joined(process, seat, number, capabilities, since)
                shown[seat] = now
                self._deleted.pop(group, None)
            case Leave(group, member, own):
                seat = (group, member)
                now = presences.get(group, {}).get(member)
                seen = shown.get(seat, now)
                self._left(process, seat, None if own else seen, now)
                shown[seat] = None
            case LeaveAll(member):
                for seat in [each for each in self._joins if each[1] == member]:
                    if process.node.node_id in self._joins[seat]:
                        self._left(process, seat, None, None)
                        shown[seat] = None
            case Create(group):
                self._deleted.pop(group, None)
                self._making[group][process.node.node_id, number] = process
            case Delete(group):
                self._deletes(process, group)

    def _joined(self, process: Process, seat: Seat, number: int, capabilities: bytes, since: int) -> None:
        joins, me = self._joins[seat], process.node.node_id
        for node_id in [each for each, joined in joins.items() if not joined.process.running]:
            del joins[node_id]
        self._tally["member id of two processes"] += len(joins) > (me in joins)
        joins[me] = Joined(process, number, capabilities, since)
        self._joiners[seat].add(me)

    def _left(
        self, process: Process, seat: Seat, seen: PresenceRegister | None, written: PresenceRegister | None
    ) -> None:
        """Record that an application has taken out a member, of its own node or of another one.

        If the application has joined under this member id itself, its own join is over.
        """
        joins, me = self._joins[seat], process.node.node_id
        joins.pop(me, None)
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
            elif me in joined.known_to:
                joined.is_doubtful = True

    def _deletes(self, process: Process, group: str) -> None:
        """Record that an application has deleted a group.

        It must stay deleted, unless the caller did not know that another process has joined or created it.
        """
        register = process.node.state.replica.groups[group]
        standing = (each for each in self._in(group) if each.process.running)
        unknown = any(not any(removal.has_arrived for removal in each.removals) for each in standing)
        making = (each is not process and each.running for each in self._making[group].values())
        if register.epoch == self._epochs.get(group) and not unknown and not any(making):
            self._deleted[group] = process

    def _in(self, group: str) -> Iterator[Joined]:
        """All joins of a group."""
        for (name, _), joins in self._joins.items():
            if name == group:
                yield from joins.values()

    def _has_clone(self, seat: Seat) -> bool:
        """Whether a node that has ever joined here has a clone whose datagrams others have accepted."""
        return any(len(self._holdings.in_name_of(each)) > 1 for each in self._joiners.get(seat, ()))

    def _ghosts(
        self,
        process: Process,
        group: str,
        view: dict[str, PresenceRegister],
        running: dict[NodeId, Process],
    ) -> Iterator[str]:
        """Members that are there, but should not be."""
        for member, presence in view.items():
            seat, holder = (group, member), running.get(presence.node_id)
            joined = self._joins.get(seat, {}).get(presence.node_id)
            where = f"{process.name} shows {member} in {group}"
            forgot = (presence.node_id, group) in self._forgetful
            if holder is None or forgot or self._has_clone(seat):
                continue
            if joined is None:
                yield f"leaves: {where}, but the application of {holder.name} has left it, or was refused"
            elif joined.is_over and not joined.is_doubtful:
                callers = ", ".join(each.caller.name for each in joined.removals)
                yield f"leaves: {where}, but {callers} saw the join of {holder.name} and took it out"
            elif joined.capabilities not in (None, presence.capabilities) and not joined.is_doubtful:
                yield (
                    f"updates: {where} with {presence.capabilities!r}, but the application of {holder.name} "
                    f"has given it {joined.capabilities!r}"
                )

    def _missing(self, process: Process, group: str, view: dict[str, PresenceRegister]) -> Iterator[str]:
        """Members that are not there, but should be."""
        for seat, joins in self._joins.items():
            name, member = seat
            if name != group or self._has_clone(seat):
                continue
            presence = view.get(member)
            holder = presence and presence.node_id
            for node_id, joined in joins.items():
                if node_id == holder or not joined.process.running or not joined.is_owed:
                    continue
                asked = f"{joined.process.name} has joined it: {joined.process.operations[joined.number]}"
                if holder is None and not (joined.is_reported_gone and joined.saw_rival):
                    yield f"joins: {process.name} misses {member} in {group}, but {asked}"
                elif not joined.is_reported_gone:
                    where = f"{process.name} shows {member} in {group} under another node"
                    yield f"one holder: {where}, but {asked}, and was not told"

    def _risen(self, processes: Iterable[Process]) -> Iterator[str]:
        """Groups that exist, but were deleted."""
        for group, caller in self._deleted.items():
            if not caller.running or any(self._has_clone(seat) for seat in self._joiners if seat[0] == group):
                continue
            for process in processes:
                register = process.node.state.replica.groups.get(group)
                if register is not None and register.epoch % 2:
                    yield f"groups: {process.name} holds that {group} exists, but {caller.name} deleted it"


def _before(pairs: list[Pair]) -> dict[Seat, PresenceRegister | None]:
    """The presences that have changed in a call, as they were before."""
    return {
        (new.group, new.member): old if isinstance(old, PresenceRegister) else None
        for old, new in pairs
        if isinstance(new, PresenceRegister)
    }
