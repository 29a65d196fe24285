"""Hides the gap between the loss of a running member's record and its restoration.

A process that joins a group before it has reached the cluster, as seeds do when they restart together, cannot
know the record of its predecessor or the group's epoch. Either may supersede its record when the states
merge. The member is then *displaced* from the view until its node rewrites the record (`keeper.py`).

The application still sees a displaced member, until the group's next report at the latest. That report is
normally correct, because it needs the acknowledgement of the member's node, which restores the member first.

No event is emitted for a member that is restored by then. The report also waits while a suspect holds the id
of an unsuspected node's member.
"""

from collections.abc import Callable, Mapping

from gossipgroups.protocol.groups.epochs import epoch_of
from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.state import State
from gossipgroups.protocol.wire.messages import WHOLE, Scope


class DisplacedMembers:
    """Maintains `State.displaced`."""

    def __init__(self, state: State) -> None:
        self._state = state

    def update(
        self, group: str, previous: Mapping[str, MembershipRegister | None], has_stayed: Callable[[str], bool]
    ) -> Mapping[str, MembershipRegister]:
        """Check the changed members, given their `previous` records. Return the group's displaced members.

        `has_stayed` tells whether a local member has never left, so that a new epoch ends no membership. It
        may read all of them, so it is called only if the answer decides whether a member is displaced.
        """
        state = self._state
        displaced = state.displaced.pop(group, {})
        records = [record for member, shown in previous.items() if (record := displaced.pop(member, shown))]
        restorable = list(filter(self._may_be_restored, records))
        epoch = epoch_of(state.replica, group)
        kept = [record for record in restorable if record.epoch == epoch or record.node_id == state.me]
        if len(kept) < len(restorable) and has_stayed(group):
            kept = restorable
        for record in kept:
            displaced[record.member] = record
        if displaced:
            state.displaced[group] = displaced
        return displaced

    def is_held_by_suspect(self, scope: Scope) -> bool:
        """Return whether a suspect holds the id of a healthy node's member. That node is probing it."""
        views, displaced, suspects = self._state.views, self._state.displaced, self._state.live.suspects
        if not (displaced and suspects):
            return False
        groups = displaced if scope == WHOLE else [scope] if isinstance(scope, str) else []
        return any(
            member in views[group] and views[group][member].node_id in suspects
            for group in groups
            for member, record in displaced.get(group, {}).items()
            if record.node_id not in suspects
        )

    def clear(self, group: str) -> None:
        """Stop showing a group's displaced members."""
        if self._state.displaced.pop(group, None):
            self._state.changed_groups.add(group)

    def _may_be_restored(self, record: MembershipRegister) -> bool:
        state, group, member = self._state, record.group, record.member
        stored = state.replica.records.get(group, {}).get(member)
        if stored is None or record.node_id not in state.live:
            return False
        if stored.node_id == record.node_id and (stored.capabilities is None or member in state.views[group]):
            return False  # it has left, or is in the view
        if record.node_id == state.me:
            return (group, member) in state.memberships
        return stored.node_id != state.me
