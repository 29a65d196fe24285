"""Keeps the members of this node in their groups for as long as the application wants them there.

Registers of other nodes can take such a member out of the view without knowing that it has joined: the leave
of a process that ran before, the deletion of a group by the other side of a partition, or a presence that
another node wrote under the same member id. The keeper notices this before the views are compared with those
of others, and writes the presence again. If another node has taken the member id, the keeper first probes it.

It does the same for a group that is being created. A process that has just started does not know which groups
were deleted before, and so which epochs are used up. It hears of that when it has created such a group.
"""

from __future__ import annotations

from typing import Protocol

from gossipgroups.errors import GossipError, MemberAlreadyJoined
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from gossipgroups.protocol.groups.memberships import NO_EPOCH, answer_to
from gossipgroups.protocol.groups.rules import Create, Join, Leave, Rules
from gossipgroups.protocol.registers import PresenceRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.swim.holder_checks import HolderChecks


class Merge(Protocol):
    """Merges a register into the state of the node."""

    def __call__(self, register: Register, now: float) -> object:
        """Merge it at this time, on the node's clock."""


class MembershipKeeper:
    """Compares the memberships of one node with the views, and corrects what the views show."""

    def __init__(
        self,
        state: State,
        rules: Rules,
        holders: HolderChecks,
        merge: Merge,
    ) -> None:
        self._me = state.me
        self._replica = state.replica
        self._views = state.views
        self._memberships = state.memberships
        self._rules = rules
        self._holders = holders
        self._merge = merge
        self.being_created: dict[str, None] = {}
        """Groups that the application creates, and that some nodes may not hold yet."""
        self._unchecked_groups: dict[str, None] = {}
        """Those of them that may have been deleted or evicted."""
        self._unchecked: dict[tuple[str, str], None] = {}
        """Members of this node that the views may not show as they should."""

    def write(self, register: Register, now: float) -> None:
        """Merge a register that this node has written."""
        self._merge(register, now)
        if isinstance(register, PresenceRegister) and register.node_id == self._me:
            self._memberships.written(register)

    def end_received(self, end: PresenceRegister, now: float) -> None:
        """Another node says that a membership of this node is over. The view may not show that."""
        if end.epoch != NO_EPOCH or end.capabilities is not None:
            return
        self._merge(answer_to(end), now)
        for member in self._memberships.members(end.group):
            self._unchecked[end.group, member] = None

    def run(self, now: float) -> None:
        """Correct what the views show of this node's members, as far as that can be decided now."""
        if self._unchecked_groups or self._unchecked or self._views.touched:
            self._correct(now)
        self._holders.turn_ended()

    def _correct(self, now: float) -> None:
        for group in list(self._unchecked_groups):
            if group not in self.being_created or exists(epoch_of(self._replica, group)):
                del self._unchecked_groups[group]
            else:
                self._carry_out(Create(group), now)
        if self._correct_views(now):
            self._correct_views(now)  # a group that was made again has lost the other members of this node

    def group_changed(self, group: str) -> None:
        """Note that a group may have been deleted."""
        if group in self.being_created:
            self._unchecked_groups[group] = None

    def group_evicted(self, group: str) -> None:
        """Give up the members of a group that was evicted for a limit. Other nodes evict it too."""
        self.group_changed(group)
        for member in self._memberships.members(group):
            self._memberships.discard(group, member)

    def is_undecided(self, group: str, member: str) -> bool:
        """Whether another node has taken the id of this node's member, and may be alive or dead."""
        return (group, member) in self._memberships and self._is_taken(group, member)

    def has_kept(self, group: str, member: str) -> bool:
        """Returns whether a member that has joined is still in the view.

        Raises `MemberAlreadyJoined` when another living node has joined under the same member id.
        """
        if self._is_taken(group, member):
            raise MemberAlreadyJoined(group, member)
        return member in self._views[group]

    def _is_taken(self, group: str, member: str) -> bool:
        holder = self._views[group].get(member)
        return holder is not None and holder.node_id != self._me

    def _correct_views(self, now: float) -> bool:
        """Returns whether anything had to be corrected."""
        is_corrected = False
        for group, members in self._views.touched.items():
            for member in members:
                if self._is_shown(group, member) != ((group, member) in self._memberships):
                    self._unchecked[group, member] = None
        for key in list(self._unchecked):
            command = self._correction(*key, now)
            if command is not None:
                self._carry_out(command, now)
                is_corrected = True
        return is_corrected

    def _correction(self, group: str, member: str, now: float) -> Join | Leave | None:
        """The operation that makes the view show a member as it should; `None` if there is none yet."""
        is_shown = self._is_shown(group, member)
        membership = self._memberships.get(group, member)
        if membership is None or self._memberships.has_ended(group, member, self._replica):
            del self._unchecked[group, member]
            self._memberships.discard(group, member)
            # An update outranked the leave, or a node that was long away has brought the presence back.
            return Leave(group, member) if is_shown else None
        holder = None if is_shown else self._views[group].get(member)
        is_alive = None if holder is None else self._holders.ask(holder.node_id, now)
        if holder is not None and is_alive is None:
            return None  # it may still answer
        del self._unchecked[group, member]
        if is_alive:
            self._memberships.replaced(group, member)
        if is_shown or is_alive:
            return None
        return Join(group, member, membership.capabilities, create=True)

    def _carry_out(self, command: Create | Join | Leave, now: float) -> None:
        """Carry out an operation of this node again, unless there is no room for it."""
        try:
            registers = self._rules.registers(command, took_over=True)
        except GossipError:
            if isinstance(command, Join):
                self._memberships.discard(command.group, command.member)
            return
        for register in registers:
            self.write(register, now)

    def _is_shown(self, group: str, member: str) -> bool:
        shown = self._views[group].get(member)
        return shown is not None and shown.node_id == self._me
