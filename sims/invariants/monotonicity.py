"""Checks that group and membership registers are monotonic.

- On each node, a group's epoch never decreases, and neither does the rank of a membership record (epoch,
  clock, node id).
- Records of equal rank have the same content on all nodes, except that a remote removal may be concurrent
  with an update. A clone continues its original's clock without seeing the original's writes, so the
  records that a clone wrote are exempt.

The second rule lapses once any node garbage-collects the record, because its owner may then reuse the epoch
and clock. All nodes must still pick the same winner, which `liveness.py` checks.
"""

from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, Register
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import Pair


class MonotonicityCheck:
    """Checks group and membership registers."""

    def __init__(self) -> None:
        self._contents: dict[tuple[object, ...], bytes] = {}
        self._forgotten: set[tuple[str, str]] = set()
        self._written_by_clones: set[bytes] = set()

    def forgotten(self, register: Register) -> None:
        """Record that a node garbage-collected a register."""
        if isinstance(register, MembershipRegister):
            self._forgotten.add((register.group, register.member))

    def clone_changed(self, clone: Process, pairs: list[Pair]) -> None:
        """Record a clone's own writes, which are the records with its id that no other node has had."""
        for _, new in pairs:
            if isinstance(new, MembershipRegister) and new.node_id == clone.node.node_id:
                is_inherited = self._contents.get(_version(new)) == new.packed
                if not is_inherited:
                    self._written_by_clones.add(new.packed)

    def changed(self, process: Process, pairs: list[Pair]) -> None:
        """Check the group and membership registers that changed on a node."""
        for old, new in pairs:
            if isinstance(new, GroupRegister):
                before = old.epoch if isinstance(old, GroupRegister) else 0
                if new.epoch <= before:
                    raise Broken(
                        "epoch", f"{process.name}: {new.group} regressed from {before} to {new.epoch}"
                    )
            elif isinstance(new, MembershipRegister):
                if isinstance(old, MembershipRegister) and _rank(new) < _rank(old):
                    raise Broken("membership", f"{process.name} regressed from {old} to {new}")
                if new.packed in self._written_by_clones:
                    continue
                known = self._contents.setdefault(_version(new), new.packed)
                if known != new.packed and (new.group, new.member) not in self._forgotten:
                    raise Broken("content", f"{process.name} has {new}, but a peer had {known!r}")


def _version(record: MembershipRegister) -> tuple[object, ...]:
    return record.group, record.member, *_rank(record)


def _rank(record: MembershipRegister) -> tuple[int, int, bytes, bool]:
    # A peer may write a leave on this node's behalf, concurrently with this node's own update.
    return record.epoch, record.clock, record.node_id, record.capabilities is not None
