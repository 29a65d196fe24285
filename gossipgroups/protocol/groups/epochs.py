"""Group existence, modelled as a causal length CRDT (Yu & Rostad, PaPoC 2020).

The epoch only increases, and the group exists while it is odd, so concurrent creations merge into one. A
deletion ends every membership in its epoch, including concurrent joins.
"""

from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.registers import GroupRegister, successor


def epoch_of(replica: Replica, group: str) -> int:
    """Return the epoch of a group, or 0 if the group is unknown."""
    register = replica.groups.get(group)
    return register.epoch if register else 0


def exists(epoch: int) -> bool:
    """Return whether a group with this epoch exists."""
    return epoch % 2 == 1


def flipped(replica: Replica, group: str) -> GroupRegister:
    """Return the register that creates a missing group or deletes an existing one.

    Raises `LimitExceeded` if the group's epoch counter is exhausted.
    """
    return GroupRegister(group, successor(epoch_of(replica, group), f"the epoch of group {group!r}"))
