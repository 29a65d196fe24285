"""Builds the registers of a case, and puts them into running nodes.

No rumour is queued, so only anti-entropy can remove the difference.
"""

from dataclasses import dataclass, field, replace

from gossipgroups.protocol.groups.limits import Key
from gossipgroups.protocol.ids import CLAIM_GROUPS, NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, Register, encode_capabilities
from sims.repair.cases import Case, Change

EPOCH = 1
_BINARY_HEADER = 3
"""The bytes that msgpack adds to a long byte string."""


@dataclass(slots=True)
class Replicas:
    """The registers of both sides, and the members that every node must end up with."""

    common: dict[Key, Register] = field(default_factory=dict)
    """What all nodes have before the changes."""
    first: dict[Key, Register] = field(default_factory=dict)
    """The changes that only the first side has."""
    last: dict[Key, Register] = field(default_factory=dict)
    members: dict[tuple[str, str], bytes] = field(default_factory=dict)
    """The encoded capabilities, by group and member."""

    def size_of(self, changes: dict[Key, Register]) -> int:
        """Return the bytes of the changed registers. Each counts with the larger of its two versions."""
        return sum(
            max(len(new.packed), len(self.common.get(key, new).packed))
            for key, new in changes.items()
            if self.common.get(key) != new
        )


def build_replicas(case: Case, first: NodeId, last: NodeId) -> Replicas:
    """Return the replicas of a case whose first and last nodes have these ids."""
    replicas = Replicas()
    for number in range(case.members):
        is_on_first = _is_on_first(case, number)
        old = _make_record(case, number, first if is_on_first else last)
        group = GroupRegister(old.group, EPOCH)
        change = _change_of(case, number)
        if change != "join":
            replicas.common |= {group.key: group, old.key: old}
        new = old
        if change == "update":
            new = replace(old, clock=2, capabilities=_make_capabilities(case, b"n"))
        elif change == "leave":
            new = replace(old, clock=2, capabilities=None)
        if change is not None:
            side = replicas.first if is_on_first else replicas.last
            side |= {group.key: group, new.key: new}
        if new.capabilities is not None:
            replicas.members[new.group, new.member] = new.capabilities
    return replicas


def _change_of(case: Case, number: int) -> Change | None:
    if number >= case.changed:
        return None
    if case.is_start:
        return "join"
    return case.changes[number // 2 % len(case.changes)]  # each writer gets every kind


def _is_on_first(case: Case, number: int) -> bool:
    if case.is_start:
        return True
    if case.writers == "both" or number >= case.changed:
        return number % 2 == 0
    return case.writers == "first"


def _make_record(case: Case, number: int, host: NodeId) -> MembershipRegister:
    # The seed varies the hashes of groups, as a node's id varies those of its members.
    name = f"{case.seed % 1000}.{number:x}".ljust(case.id_bytes, "-")
    if number * 7919 % case.members < case.claims:  # spreads the claims among changed and unchanged members
        group = CLAIM_GROUPS[number % len(CLAIM_GROUPS)]
    elif case.has_own_groups:
        group = name
    else:
        group = "g" * case.id_bytes
    return MembershipRegister(group, name, 1, host, EPOCH, _make_capabilities(case, b"o"))


def _make_capabilities(case: Case, letter: bytes) -> bytes:
    return encode_capabilities(letter * (case.capability_bytes - _BINARY_HEADER))
