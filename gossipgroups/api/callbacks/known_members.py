"""Stores the members that a join or leave watch knows, without a copy of the group for each watch."""

from collections.abc import Iterator, MutableMapping
from math import isqrt

from gossipgroups.protocol.registers import MembershipRegister
from gossipgroups.protocol.snapshot import View


class KnownMembers(MutableMapping[str, MembershipRegister]):
    """A snapshot's immutable view, which watches share, and one watch's differences from that view.

    Only a member's node matters for joins and leaves. A lookup may therefore return any record of the member
    on that node, and updates of capabilities take no memory.
    """

    __slots__ = ("_base", "_differences", "_rebase_above")

    def __init__(self, base: View) -> None:
        self._start_from(base, {})

    def _start_from(self, base: View, differences: dict[str, MembershipRegister | None]) -> None:
        self._base, self._differences = base, differences
        # A rebase reads the whole group. The square root balances that time against the differences' memory.
        self._rebase_above = len(differences) + isqrt(len(base))

    def __getitem__(self, member: str) -> MembershipRegister:
        if (record := self._differences.get(member, self._base.get(member))) is None:
            raise KeyError(member)
        return record

    def __setitem__(self, member: str, record: MembershipRegister) -> None:
        if _is_on_same_node(record, self._base.get(member)):
            self._differences.pop(member, None)
        else:
            self._differences[member] = record

    def __delitem__(self, member: str) -> None:
        if member not in self:
            raise KeyError(member)
        if member in self._base:
            self._differences[member] = None
        else:
            del self._differences[member]

    def __iter__(self) -> Iterator[str]:
        return iter(self._records())

    def __len__(self) -> int:
        return len(self._records())

    def rebase_if_due(self, view: View) -> None:
        """Share a later view once many differences have accumulated. The known members stay the same."""
        if len(self._differences) <= self._rebase_above:
            return
        records = self._records()
        unknown = dict.fromkeys(view.keys() - records.keys())
        differing = {
            member: record
            for member, record in records.items()
            if not _is_on_same_node(record, view.get(member))
        }
        self._start_from(view, {**unknown, **differing})

    def _records(self) -> dict[str, MembershipRegister]:
        merged = {**self._base, **self._differences}
        return {member: record for member, record in merged.items() if record is not None}


def _is_on_same_node(record: MembershipRegister, other: MembershipRegister | None) -> bool:
    return other is not None and other.node_id == record.node_id
