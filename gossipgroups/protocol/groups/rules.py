"""The rules for operations on groups: which registers carry an operation out, or which error refuses it.

An operation is checked against what this node holds. On the two sides of a partition, operations may be
accepted that contradict each other. The registers are merged later. Nothing is sent before an operation was
accepted.

An operation never evicts a register. If there is no room within the limits it is refused, even if its key
would win.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass

from gossipgroups.errors import (
    GroupAlreadyExists,
    GroupNotCreated,
    GroupNotEmpty,
    LimitExceeded,
    MemberAlreadyJoined,
    MemberNotJoined,
)
from gossipgroups.protocol.groups.epochs import epoch_of, exists, flipped
from gossipgroups.protocol.groups.memberships import Memberships, registers_to_take_out
from gossipgroups.protocol.groups.replica import Crowded, Replica
from gossipgroups.protocol.groups.view import Views
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import GroupRegister, PresenceRegister, Register, successor


@dataclass(frozen=True, slots=True)
class Create:
    """Create a group."""

    group: str


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete an empty group."""

    group: str


@dataclass(frozen=True, slots=True)
class Join:
    """Add a member of this node to a group. `create` makes the group if it does not exist."""

    group: str
    member: str
    capabilities: bytes
    create: bool = False


@dataclass(frozen=True, slots=True)
class Leave:
    """Take a member out of a group. With `own`, only if it is a member of this node."""

    group: str
    member: str
    own: bool = False


@dataclass(frozen=True, slots=True)
class LeaveAll:
    """Take a member of this node out of all its groups."""

    member: str


@dataclass(frozen=True, slots=True)
class Update:
    """Change the capabilities of a member of this node."""

    group: str
    member: str
    capabilities: bytes


@dataclass(frozen=True, slots=True)
class Settle:
    """Change nothing. Done when everything that is held of a group, or of all groups, was reported."""

    group: str | None = None
    reopen: bool = True
    """Whether to wait again for changes that were reported at their deadline without converging."""


_ADVICE = {
    "nodes": "this one is beyond it, so others would not see its members; stop nodes that are not needed",
    "groups": "delete those that nobody needs",
    "members": "use another group, or have those leave that are not needed",
    "presences": "have those leave that are not needed",
}
_UNITS = {"members": "members", "presences": "members in all its groups"}

Command = Create | Delete | Join | Leave | LeaveAll | Update | Settle


class Rules:
    """The rules for one node. `crowded` returns the limit that leaves no room for a register."""

    __slots__ = ("_crowded", "_me", "_memberships", "_replica", "_views")

    def __init__(
        self,
        me: NodeId,
        replica: Replica,
        views: Views,
        memberships: Memberships,
        crowded: Callable[[Register], Crowded | None],
    ) -> None:
        self._me = me
        self._replica = replica
        self._views = views
        self._crowded = crowded
        self._memberships = memberships

    def holder(self, command: Command) -> NodeId | None:
        """The other node that holds the member id of a join. It must be dead for the join to be accepted."""
        if not isinstance(command, Join):
            return None
        presence = self._views[command.group].get(command.member)
        return presence.node_id if presence is not None and presence.node_id != self._me else None

    def registers(self, command: Command, took_over: bool = False) -> list[Register]:
        """The registers that carry out a command. Raises the `GossipError` that refuses it."""
        registers = self._made(command, took_over)
        for register in registers:
            self._check_room(register)
        return registers

    def _check_room(self, register: Register) -> None:
        replica = self._replica
        if isinstance(register, PresenceRegister) and register.capabilities is not None and replica.aside:
            raise _over("nodes", "the cluster", replica.limits.nodes)
        crowded = self._crowded(register)
        if crowded is not None:
            what = "the cluster"
            if isinstance(register, PresenceRegister) and crowded.name == "members":
                what = f"group {register.group!r}"
            raise _over(crowded.name, what, crowded.crowd.limit)

    def _made(self, command: Command, took_over: bool) -> list[Register]:
        match command:
            case Create(group):
                if self._exists(group):
                    raise GroupAlreadyExists(group)
                return [flipped(self._replica, group)]
            case Delete(group):
                self._require(group)
                if self._views[group]:
                    raise GroupNotEmpty(group, len(self._views[group]))
                return [flipped(self._replica, group)]
            case Join(group, member, capabilities, create):
                return self._join(group, member, capabilities, create, took_over)
            case Leave(group, member, own):
                return self._leave(group, member, own)
            case LeaveAll(member):
                return list(self._leave_all(member))
            case Update(group, member, capabilities):
                shown = self._require_member(group, member)
                if shown.node_id != self._me:
                    raise MemberNotJoined(group, member, is_held_by_another=True)
                return [self._presence(group, member, capabilities, shown.epoch)]
            case Settle():
                return []

    def _join(
        self, group: str, member: str, capabilities: bytes, create: bool, took_over: bool
    ) -> list[Register]:
        if not self._exists(group) and not create:
            raise GroupNotCreated(group)
        if member in self._views[group] and not took_over:
            raise MemberAlreadyJoined(group, member)
        known = epoch_of(self._replica, group)
        held = self._replica.presences.get(group, {}).get(member)
        # The presence held may be of a later epoch, whose group register has not arrived or was lost.
        epoch = max(known, held.epoch if held else 0)
        if not exists(epoch):
            epoch = successor(epoch, f"the epoch of group {group!r}")
        created = [GroupRegister(group, epoch)] if epoch > known else []
        return [*created, self._presence(group, member, capabilities, epoch)]

    def _leave(self, group: str, member: str, own: bool) -> list[Register]:
        shown = self._views[group].get(member)
        if shown is not None and shown.node_id == self._me:
            return [self._presence(group, member, None, shown.epoch)]
        if (group, member) not in self._memberships:
            shown = self._require_member(group, member)
            if own:
                raise MemberNotJoined(group, member, is_held_by_another=True)
        if shown is None or own:
            return []  # another node has taken the member id, and its member stays
        end, leave = registers_to_take_out(shown)
        # Without room for the end, only the leave is written.
        return [leave] if self._crowded(end) else [end, leave]

    def _leave_all(self, member: str) -> Iterator[Register]:
        for group in self._memberships.groups(member):
            with suppress(LimitExceeded):  # a clock that is used up must not keep it in other groups
                yield from self._leave(group, member, own=True)

    def _exists(self, group: str) -> bool:
        return exists(epoch_of(self._replica, group))

    def _require(self, group: str) -> None:
        if not self._exists(group):
            raise GroupNotCreated(group)

    def _require_member(self, group: str, member: str) -> PresenceRegister:
        self._require(group)
        presence = self._views[group].get(member)
        if presence is None:
            raise MemberNotJoined(group, member)
        return presence

    def _presence(self, group: str, member: str, capabilities: bytes | None, epoch: int) -> PresenceRegister:
        held = self._replica.presences.get(group, {}).get(member)
        what = f"the clock of member {member!r} in group {group!r}"
        clock = self._memberships.next_clock(held.clock if held else 0, what)
        return PresenceRegister(group, member, clock, self._me, epoch, capabilities)


def _over(name: str, what: str, limit: int) -> LimitExceeded:
    return LimitExceeded(what, limit + 1, limit, _UNITS.get(name, name), _ADVICE[name])
