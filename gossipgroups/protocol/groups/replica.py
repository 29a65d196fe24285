"""The CRDT replica: a node's registers and their digest. All views are derived from it.

For each key, the register with the highest rank is kept. At a size limit, keys are evicted deterministically
(`limits.py`). Tombstones (`tombstones.py`) are excluded from the digest, so that a new node need not download
thousands of them.

If a node's own register would be evicted, the node sets it *aside*: the register stays in `nodes` but leaves
the digest. The node can therefore keep running while its digest still matches those of its peers.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from gossipgroups.protocol.groups.digest import BUCKET_SHIFT, BUCKETS, DigestTree, bucket_of
from gossipgroups.protocol.groups.limits import LIMITS, EvictionHeap, Key, Limits, eviction_priority
from gossipgroups.protocol.ids import WILDCARD_ID, NodeId
from gossipgroups.protocol.registers import GroupRegister, MembershipRegister, NodeRegister, Register


class Change(NamedTuple):
    """The old and new register for one key. `old` is `None` for an insertion, and `new` for a removal.

    `evicted` is the register, if any, that was evicted to free capacity.
    """

    old: Register | None
    new: Register | None
    evicted: Register | None = None


class ReachedLimit(NamedTuple):
    """A limit that has been reached, with its eviction heap and the registers that count towards it."""

    name: str
    heap: EvictionHeap
    stored: Iterable[Register]


class Replica:
    """The registers stored by one node. `own` is that node's id."""

    def __init__(self, limits: Limits = LIMITS, own: NodeId = WILDCARD_ID) -> None:
        self.nodes: dict[NodeId, NodeRegister] = {}
        self.groups: dict[str, GroupRegister] = {}
        self.records: dict[str, dict[str, MembershipRegister]] = {}
        """Membership records by group and member."""
        self.members_by_node: dict[NodeId, dict[tuple[str, str], None]] = {}
        """The groups and members of each node."""
        self.by_hash: dict[int, Register] = {}
        """All registers, except the local node's while it is set aside."""
        self.compared: list[dict[int, Register]] = [{} for _ in range(BUCKETS)]
        """The registers covered by the digest and by anti-entropy, by bucket and hash."""
        self.tree: DigestTree = DigestTree()
        self.changes: int = 0
        """Total number of registers added, replaced or removed."""
        self.limits: Limits = limits
        self.aside: bool = False
        """Whether the local node's register exceeds the node limit, so that no peer stores it."""
        self.over_limit: Counter[str] = Counter()
        """Number of registers rejected or evicted, by limit."""
        self.last_over_limit: dict[str, Register] = {}
        """The latest register rejected or evicted, by limit."""
        self.own_id: NodeId = own
        self._record_count = 0
        self._heaps = (
            EvictionHeap(limits.nodes),
            EvictionHeap(limits.groups),
            EvictionHeap(limits.presences),
        )
        """The eviction heap for each `KIND` of register."""
        self._group_heaps: dict[str, EvictionHeap] = {}

    @property
    def digest(self) -> int:
        """The 64-bit digest carried by pings and acks."""
        return self.tree.root

    def include(self, register: Register) -> None:
        """Include a register in the digest, if it is stored."""
        if register.hash in self.by_hash and not self.is_compared(register):
            self.compared[bucket_of(register.hash)][register.hash] = register
            self.tree.toggle(register.hash)

    def exclude(self, register: Register) -> None:
        """Exclude a register from the digest."""
        if self.compared[bucket_of(register.hash)].pop(register.hash, None) is not None:
            self.tree.toggle(register.hash)

    def is_compared(self, register: Register) -> bool:
        """Return whether a register is included in the digest."""
        return register.hash in self.compared[bucket_of(register.hash)]

    def find(self, register: Register) -> Register | None:
        """Return the stored register with the same key, or `None`."""
        if isinstance(register, NodeRegister):
            return self.nodes.get(register.node_id)
        if isinstance(register, GroupRegister):
            return self.groups.get(register.group)
        return self.records.get(register.group, {}).get(register.member)

    def merge(self, register: Register) -> Change | None:
        """Store a register if it fits and supersedes the current one. Return the change, or `None`."""
        old = self.find(register)
        if old is not None:
            if old is register or old.rank >= register.rank:
                return None
            self._replace(old, register)
            return Change(old, register)
        exceeded_limit = self.exceeded_limit(register)
        if exceeded_limit is not None:
            return self._merge_at_limit(exceeded_limit, register)
        self._replace(None, register)
        return Change(None, register)

    def add_nodes(self, registers: Sequence[NodeRegister]) -> None:
        """Store the registers of live nodes, which must be unknown and fit within the node limit."""
        nodes, by_hash, compared, toggle = self.nodes, self.by_hash, self.compared, self.tree.toggle
        for register in registers:
            key = register.hash
            nodes[register.node_id] = by_hash[key] = compared[key >> BUCKET_SHIFT][key] = register
            toggle(key)
        self._heaps[NodeRegister.KIND].add(*registers)
        self.changes += len(registers)

    def drop(self, register: Register) -> Change | None:
        """Remove a register and return the change, or `None` if it is no longer stored."""
        if self.find(register) != register:
            return None
        self._replace(register, None)
        if self.is_own(register):
            self.aside = False
        elif self.aside and len(self.nodes) <= self.limits.nodes:
            self._restore_own()
        return Change(register, None)

    def exceeded_limit(self, register: Register) -> ReachedLimit | None:
        """Return the limit that `register` would exceed as a new key, or `None` if it fits."""
        nodes, groups, records = self._heaps
        if isinstance(register, NodeRegister):
            counted = len(self.nodes) - 1 if self.aside else len(self.nodes)
            if counted >= nodes.limit:
                return ReachedLimit("nodes", nodes, filter(self._counts, self.nodes.values()))
        elif isinstance(register, GroupRegister):
            if len(self.groups) >= groups.limit:
                return ReachedLimit("groups", groups, self.groups.values())
        elif len(members := self.records.get(register.group, {})) >= self.limits.members:
            heap = self._group_heaps.setdefault(register.group, EvictionHeap(self.limits.members))
            return ReachedLimit("members", heap, members.values())
        elif self._record_count >= records.limit:
            stored = chain.from_iterable(members.values() for members in self.records.values())
            return ReachedLimit("presences", records, stored)
        return None

    @property
    def has_capacity(self) -> bool:
        """Whether a new key of any kind would fit. This is faster than checking each register."""
        limits, records = self.limits, self._record_count
        return (
            records < limits.members
            and records < limits.presences
            and len(self.groups) < limits.groups
            and len(self.nodes) < limits.nodes
        )

    def _merge_at_limit(self, exceeded_limit: ReachedLimit, register: Register) -> Change | None:
        """Merge a new key at a limit by evicting the key with the highest eviction priority."""
        highest, loser = exceeded_limit.heap.highest(exceeded_limit.stored, self._counted)
        if eviction_priority(register) > highest:
            loser = register
        self.over_limit[exceeded_limit.name] += 1
        self.last_over_limit[exceeded_limit.name] = loser
        evicted = None
        if self.is_own(loser):
            # Peers evict this register, but the node itself needs it.
            if loser is not register:
                self._toggle_out(loser)
            self.aside = True
        elif loser is register:
            return None
        else:
            self._replace(loser, None)
            evicted = loser
        self._replace(None, register)
        return Change(None, register, evicted)

    def _restore_own(self) -> None:
        """Restore the local node's register to the digest once it fits."""
        self.aside = False
        register = self.nodes[self.own_id]
        self._toggle_in(register)
        self._heaps[NodeRegister.KIND].add(register)

    def is_own(self, register: Register) -> bool:
        """Return whether `register` describes the local node."""
        return isinstance(register, NodeRegister) and register.node_id == self.own_id

    def _counts(self, register: Register) -> bool:
        """Return whether a stored register counts towards the limits, which it does unless set aside."""
        return not (self.aside and self.is_own(register))

    def _counted(self, key: Key) -> Register | None:
        """Return the register stored under `key` if it counts towards the limits."""
        kind, name, *rest = key
        register: Register | None
        if kind == NodeRegister.KIND:
            register = self.nodes.get(name)
        elif kind == GroupRegister.KIND:
            register = self.groups.get(name)
        else:
            (member,) = rest
            register = self.records.get(name, {}).get(member)
        return register if register is not None and self._counts(register) else None

    def _replace(self, old: Register | None, new: Register | None) -> None:
        self.changes += 1
        if old is not None:
            if self._counts(old):
                self._toggle_out(old)
            self._remove(old)
        if new is not None:
            if self._counts(new):
                self._toggle_in(new)
            self._insert(new)
        if old is None and new is not None:
            self._key_added(new)
        elif new is None and old is not None:
            self._key_removed(old)

    def _key_added(self, register: Register) -> None:
        self._heaps[register.KIND].add(register)
        if isinstance(register, MembershipRegister):
            self._record_count += 1
            if heap := self._group_heaps.get(register.group):
                heap.add(register)

    def _key_removed(self, register: Register) -> None:
        if isinstance(register, MembershipRegister):
            self._record_count -= 1
            if register.group not in self.records:
                self._group_heaps.pop(register.group, None)

    def _toggle_in(self, register: Register) -> None:
        self.by_hash[register.hash] = register
        self.include(register)

    def _toggle_out(self, register: Register) -> None:
        self.exclude(register)
        self.by_hash.pop(register.hash, None)

    def _insert(self, register: Register) -> None:
        if isinstance(register, NodeRegister):
            self.nodes[register.node_id] = register
        elif isinstance(register, GroupRegister):
            self.groups[register.group] = register
        else:
            self.records.setdefault(register.group, {})[register.member] = register
            self.members_by_node.setdefault(register.node_id, {})[register.group, register.member] = None

    def _remove(self, register: Register) -> None:
        if isinstance(register, NodeRegister):
            del self.nodes[register.node_id]
        elif isinstance(register, GroupRegister):
            del self.groups[register.group]
        else:
            members = self.records[register.group]
            del members[register.member]
            if not members:
                del self.records[register.group]
            stored = self.members_by_node[register.node_id]
            stored.pop((register.group, register.member), None)
            if not stored:
                del self.members_by_node[register.node_id]
