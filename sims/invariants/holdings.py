"""Records each node's current registers and past views, for use by the other checks.

Views are computed from the registers alone. A view is identified by its *mark*: the XOR of 16-byte hashes of
its membership records, which is independent of the library's digests.

Once any node accepts a clone's datagrams, the clone's history counts as the original's.
"""

from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b

from gossipgroups.protocol.convergence.scopes import epoch_scope
from gossipgroups.protocol.groups.memberships import is_pending_removal
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope
from sims.engine import Process
from sims.invariants.broken import Broken

Mark = int
Pair = tuple[Register | None, Register]
"""The old and new registers for a key."""
EMPTY: Mark = 0
Position = tuple[int, int, int]
"""A node's convergence state for one view: its version number, its digest, and the live set's digest."""
Key = tuple[object, ...]


@lru_cache(maxsize=65_536)
def mark(packed: bytes) -> Mark:
    """Hash one packed register or id."""
    return int.from_bytes(blake2b(packed, digest_size=16, person=b"checks").digest(), "big")


def marks(packed: Iterable[bytes]) -> Mark:
    """Return the XOR of the hashes of several packed registers or ids."""
    total = EMPTY
    for item in packed:
        total ^= mark(item)
    return total


def is_live(register: Register | None) -> bool:
    """Return whether `register` describes an alive or suspect node."""
    return isinstance(register, NodeRegister) and register.status in (Status.ALIVE, Status.SUSPECT)


def is_takeover(old: Register | None, new: Register) -> bool:
    """Return whether this change moves a member id from one node to another."""
    return (
        isinstance(old, MembershipRegister)
        and isinstance(new, MembershipRegister)
        and old.node_id != new.node_id
        and None not in (old.capabilities, new.capabilities)
    )


def is_tombstone(replica: Replica, register: Register) -> bool:
    """Return whether a register is a tombstone."""
    if isinstance(register, NodeRegister):
        return not is_live(register)
    if isinstance(register, GroupRegister):
        return register.epoch % 2 == 0
    if is_pending_removal(register, replica.nodes.get(register.node_id)):
        return False
    group = replica.groups.get(register.group)
    return (
        register.capabilities is None
        or not is_live(replica.nodes.get(register.node_id))
        or group is None
        or group.epoch % 2 == 0
        or group.epoch != register.epoch
    )


def view_of(replica: Replica, group: str) -> dict[str, MembershipRegister]:
    """Compute a group's membership records from the registers, keyed by member id."""
    register = replica.groups.get(group)
    if register is None or register.epoch % 2 == 0:
        return {}
    epoch, nodes = register.epoch, replica.nodes
    return {
        member: record
        for member, record in replica.records.get(group, {}).items()
        if record.epoch == epoch and record.capabilities is not None and is_live(nodes.get(record.node_id))
    }


def alive_of(replica: Replica) -> list[NodeId]:
    """Return the alive, unsuspected nodes, all of which must acknowledge a view for it to converge."""
    return [node_id for node_id, register in replica.nodes.items() if register.status is Status.ALIVE]


def registers_of(replica: Replica) -> list[Register]:
    """Return all node, group and membership registers."""
    records = (record for members in replica.records.values() for record in members.values())
    return [*replica.nodes.values(), *replica.groups.values(), *records]


class NodeHistory:
    """One node's state at the most recent poll, and the hashes of all its past views."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.views: dict[str, Mark] = {}
        """The hash of each group's current view."""
        self.epochs: dict[Scope, Mark] = {}
        """The hash of each group's own register, by epoch scope."""
        self.past_marks: dict[Scope, set[Mark]] = defaultdict(lambda: {EMPTY})
        """The hashes of all views so far, including the initial empty view."""
        self.positions: set[tuple[Scope, Position]] = set()
        """Every convergence state that the node has had for each view."""
        self.live = EMPTY
        self.groups = EMPTY
        self.forgotten = 0
        """The number of registers that the node has garbage-collected."""
        self.dropped: list[Register] = []
        """The registers that were garbage-collected between the last two polls."""
        self._changes = -1
        self._registers: dict[int, Register] = {}
        self._by_key: dict[Key, Register] = {}

    def poll(self, max_age: float) -> list[Pair]:
        """Return the register changes since the last call, oldest first.

        `max_age` is an upper bound on the age of any register, in seconds.
        """
        replica = self.process.node.state.replica
        self.dropped.clear()
        if replica.changes == self._changes:
            return []
        self._changes = replica.changes
        known = self._registers
        pairs = []
        recreated: set[str] = set()
        """Groups that were garbage-collected, along with their members, and recreated since the last call."""
        for key_hash, register in replica.by_hash.items():
            if key_hash not in known:
                key = register.key
                old = self._by_key.get(key)
                if old is not None and old.rank > register.rank and self._may_forget(replica, old, max_age):
                    # The register was garbage-collected and received again within one call.
                    self._dropped(old)
                    if isinstance(old, GroupRegister):
                        recreated.add(old.group)
                    old = None
                pairs.append((old, register))
                self._by_key[key] = register
                if replica.find(register) is not register:
                    raise Broken("maps", f"{self.process.name}: the replica's indexes are missing {register}")
        for old, new in pairs:
            if old is not None:
                known.pop(old.hash, None)
            known[new.hash] = new
        if len(self._by_key) != len(replica.by_hash):
            self._forget(replica, max_age, recreated)
        return pairs

    def _forget(self, replica: Replica, max_age: float, recreated: set[str]) -> None:
        """Record garbage-collected registers, which must all be expired tombstones."""
        for register in [record for record in self._by_key.values() if record.hash not in replica.by_hash]:
            was_member = isinstance(register, MembershipRegister) and register.group in recreated
            if not (was_member or self._may_forget(replica, register, max_age)):
                raise Broken("maps", f"{self.process.name} dropped a register prematurely: {register}")
            del self._by_key[register.key]
            self._dropped(register)

    def _may_forget(self, replica: Replica, register: Register, max_age: float) -> bool:
        return max_age >= self.process.node.config.forget_after and is_tombstone(replica, register)

    def _dropped(self, register: Register) -> None:
        del self._registers[register.hash]
        self.forgotten += 1
        self.dropped.append(register)

    def update_marks(self, pairs: list[Pair]) -> list[str]:
        """Recompute the hashes of the views that these changes may affect, and return their groups."""
        replica = self.process.node.state.replica
        touched: dict[str, None] = {}
        for old, new in pairs:
            if isinstance(new, NodeRegister):
                if is_live(old) != is_live(new):
                    self.live ^= mark(new.node_id)
                    groups = (
                        group
                        for group, members in replica.records.items()
                        if any(record.node_id == new.node_id for record in members.values())
                    )
                    touched.update(dict.fromkeys(groups))
            else:
                touched[new.group] = None
                if isinstance(new, GroupRegister):
                    self.epochs[epoch_scope(new.group)] = mark(new.packed)
                    self.past_marks[epoch_scope(new.group)].add(mark(new.packed))
                    for record in (old, new):
                        if isinstance(record, GroupRegister) and record.epoch % 2:
                            self.groups ^= mark(record.packed)
        for group in touched:
            view = view_of(replica, group)
            self.views[group] = marks(record.packed for record in view.values())
            self.past_marks[group].add(self.views[group])
        self.past_marks[ROOT].add(self.of(ROOT))
        self.past_marks[WHOLE].add(self.of(WHOLE))
        return list(touched)

    def of(self, scope: Scope) -> Mark:
        """Return the hash of the current view of a scope."""
        if isinstance(scope, str):
            return self.epochs.get(scope) or self.views.get(scope, EMPTY)
        root = self.live ^ self.groups
        if scope == ROOT:
            return root
        for view_mark in self.views.values():
            root ^= view_mark
        return root


class Histories:
    """The histories of all nodes and clones that have ever run."""

    def __init__(self) -> None:
        self._all: dict[NodeId, NodeHistory] = {}
        self._clones: dict[Address, NodeHistory] = {}
        self._accepted_clones: dict[NodeId, list[NodeHistory]] = defaultdict(list)
        """Each node's clones whose datagrams a peer has accepted."""

    def __getitem__(self, node_id: NodeId) -> NodeHistory:
        return self._all[node_id]

    def __contains__(self, node_id: NodeId) -> bool:
        return node_id in self._all

    def __len__(self) -> int:
        return len(self._all)

    def add(self, process: Process) -> NodeHistory:
        """Start recording a process's history."""
        history = self._all[process.node.node_id] = NodeHistory(process)
        return history

    def add_clone(self, process: Process) -> None:
        """Start recording a clone's history."""
        self._clones[process.address] = NodeHistory(process)

    def of_clone(self, process: Process) -> NodeHistory:
        """Return a clone's history."""
        return self._clones[process.address]

    def clone_accepted(self, address: Address) -> None:
        """Record that a node accepted a datagram from the clone at `address`."""
        clone = self._clones[address]
        accepted = self._accepted_clones[clone.process.node.node_id]
        if clone not in accepted:
            accepted.append(clone)

    def attributed_to(self, node_id: NodeId) -> list[NodeHistory]:
        """Return the histories attributed to a node: its own and those of its accepted clones."""
        own = [self._all[node_id]] if node_id in self._all else []
        return own + self._accepted_clones[node_id] if node_id in self._accepted_clones else own

    def find_node_without_view(self, process: Process, scope: Scope) -> str | None:
        """Return the name of a live node that never had this process's current view, or `None`."""
        current = self[process.node.node_id].of(scope)
        for other in alive_of(process.node.state.replica):
            if not any(current in history.past_marks[scope] for history in self.attributed_to(other)):
                return self._all[other].process.name if other in self._all else other.hex()
        return None
