"""The replica: all registers that one node holds, and the digest by which replicas are compared.

Of two registers with one key, the one with the higher rank is kept. If there are more keys than a limit
allows, those with the lowest places are kept (`limits.py`). All views are computed from these registers.

Nodes compare only registers that say what is there. Tombstones (`forgetting.py`) are not compared, so that a
node that starts need not be sent thousands of them.

A node's own register may be beyond the limit of nodes. The node then keeps it *aside*: it stays in `nodes`,
but is not compared, as the others do not hold it. So no node has to do without its own register, and replicas
can still be equal.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from gossipgroups.protocol.groups.digest import BUCKET_SHIFT, BUCKETS, DigestTree, bucket_of
from gossipgroups.protocol.groups.limits import LIMITS, Crowd, Key, Limits, place
from gossipgroups.protocol.ids import ANYBODY, NodeId
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, PresenceRegister, Register


class Change(NamedTuple):
    """A change of one key: its old and its new register. `None` stands for a key that is new, or is dropped.

    `evicted` is the register of another key that had to make room.
    """

    old: Register | None
    new: Register | None
    evicted: Register | None = None


class Crowded(NamedTuple):
    """A limit that is reached: its name, its keys, and the registers held under it."""

    name: str
    crowd: Crowd
    held: Iterable[Register]


class Replica:
    """The registers that one node holds. `own` is the id of the node itself."""

    __slots__ = (
        "_crowds",
        "_group_crowds",
        "_own",
        "_presence_count",
        "aside",
        "by_hash",
        "changes",
        "compared",
        "groups",
        "held_by",
        "last_over_limit",
        "limits",
        "nodes",
        "over_limit",
        "presences",
        "tree",
    )

    def __init__(self, limits: Limits = LIMITS, own: NodeId = ANYBODY) -> None:
        self.nodes: dict[NodeId, NodeRegister] = {}
        self.groups: dict[str, GroupRegister] = {}
        self.presences: dict[str, dict[str, PresenceRegister]] = {}
        """By group and member."""
        self.held_by: dict[NodeId, dict[tuple[str, str], None]] = {}
        """The groups and members of each node."""
        self.by_hash: dict[int, Register] = {}
        """All registers, except one that is aside."""
        self.compared: list[dict[int, Register]] = [{} for _ in range(BUCKETS)]
        """The registers in the digest, which repairs bring to other nodes, by bucket and hash."""
        self.tree: DigestTree = DigestTree()
        self.changes: int = 0
        """How many registers were added, replaced or dropped so far."""
        self.limits: Limits = limits
        self.aside: bool = False
        """Whether the node's own register is beyond the limit of nodes, so that no other node holds it."""
        self.over_limit: Counter[str] = Counter()
        """How many registers were refused or evicted for each limit."""
        self.last_over_limit: dict[str, Register] = {}
        """The last one for each limit."""
        self._own = own
        self._presence_count = 0
        self._crowds = (Crowd(limits.nodes), Crowd(limits.groups), Crowd(limits.presences))
        self._group_crowds: dict[str, Crowd] = {}

    @property
    def digest(self) -> int:
        """The digest that pings and acks carry. It has 8 bytes."""
        return self.tree.root

    def include(self, register: Register) -> None:
        """Compare a register with other nodes from now on, if it is held."""
        if register.hash in self.by_hash and not self.is_compared(register):
            self.compared[bucket_of(register.hash)][register.hash] = register
            self.tree.toggle(register.hash)

    def exclude(self, register: Register) -> None:
        """Stop comparing a register with other nodes."""
        if self.compared[bucket_of(register.hash)].pop(register.hash, None) is not None:
            self.tree.toggle(register.hash)

    def is_compared(self, register: Register) -> bool:
        """Whether a register is compared with other nodes."""
        return register.hash in self.compared[bucket_of(register.hash)]

    def find(self, register: Register) -> Register | None:
        """The register that is held under the key of this one; `None` if there is none."""
        if isinstance(register, NodeRegister):
            return self.nodes.get(register.node_id)
        if isinstance(register, GroupRegister):
            return self.groups.get(register.group)
        return self.presences.get(register.group, {}).get(register.member)

    def merge(self, register: Register) -> Change | None:
        """Keep a register if it has room and outranks the one held under its key; `None` if not."""
        old = self.find(register)
        if old is not None:
            if old is register or old.rank >= register.rank:
                return None
            self._replace(old, register)
            return Change(old, register)
        crowded = self.crowded(register)
        if crowded is not None:
            return self._crowd(crowded, register)
        self._replace(None, register)
        return Change(None, register)

    def add_nodes(self, registers: Sequence[NodeRegister]) -> None:
        """Keep the registers of live nodes. Nothing may be held of these nodes, and there must be room."""
        nodes, by_hash, compared, toggle = self.nodes, self.by_hash, self.compared, self.tree.toggle
        for register in registers:
            key = register.hash
            nodes[register.node_id] = by_hash[key] = compared[key >> BUCKET_SHIFT][key] = register
            toggle(key)
        self._crowds[0].add(*registers)
        self.changes += len(registers)

    def drop(self, register: Register) -> Change | None:
        """Drop a register. Returns `None` if it is not held any more."""
        if self.find(register) != register:
            return None
        self._replace(register, None)
        if self.is_own(register):
            self.aside = False
        elif self.aside and len(self.nodes) <= self.limits.nodes:
            self._take_back()
        return Change(register, None)

    def crowded(self, register: Register) -> Crowded | None:
        """The limit that this register would exceed, if its key is new; `None` if there is room."""
        nodes, groups, presences = self._crowds
        if isinstance(register, NodeRegister):
            if len(self.nodes) - self.aside >= nodes.limit:
                return Crowded("nodes", nodes, filter(self._counts, self.nodes.values()))
        elif isinstance(register, GroupRegister):
            if len(self.groups) >= groups.limit:
                return Crowded("groups", groups, self.groups.values())
        elif len(members := self.presences.get(register.group, {})) >= self.limits.members:
            crowd = self._group_crowds.setdefault(register.group, Crowd(self.limits.members))
            return Crowded("members", crowd, members.values())
        elif self._presence_count >= presences.limit:
            held = chain.from_iterable(members.values() for members in self.presences.values())
            return Crowded("presences", presences, held)
        return None

    @property
    def has_room(self) -> bool:
        """Whether no limit is reached, whatever the key. This is quicker than to ask for each register."""
        limits, presences = self.limits, self._presence_count
        return (
            presences < limits.members
            and presences < limits.presences
            and len(self.groups) < limits.groups
            and len(self.nodes) < limits.nodes
        )

    def _crowd(self, crowded: Crowded, register: Register) -> Change | None:
        """Merge a new key although a limit is reached: the key with the highest place must go."""
        highest, loser = crowded.crowd.highest(crowded.held, self._counted)
        if place(register) > highest:
            loser = register
        self.over_limit[crowded.name] += 1
        self.last_over_limit[crowded.name] = loser
        evicted = None
        if self.is_own(loser):
            # The other nodes do without this node's register, but the node itself keeps it.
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

    def _take_back(self) -> None:
        """Compare the node's own register again, as there is room for it."""
        self.aside = False
        register = self.nodes[self._own]
        self._toggle_in(register)
        self._crowds[0].add(register)

    def is_own(self, register: Register) -> bool:
        """Whether this is the register of the node itself."""
        return isinstance(register, NodeRegister) and register.node_id == self._own

    def _counts(self, register: Register) -> bool:
        """Whether a held register counts for the limits: all do, except one that is aside."""
        return not (self.aside and self.is_own(register))

    def _counted(self, key: Key) -> Register | None:
        """The register held under a key, if it counts for the limits."""
        kind, name, *rest = key
        register: Register | None
        if kind == NodeRegister.KIND:
            register = self.nodes.get(name)
        elif kind == GroupRegister.KIND:
            register = self.groups.get(name)
        else:
            register = self.presences.get(name, {}).get(rest[0])
        return register if register is not None and self._counts(register) else None

    def _replace(self, old: Register | None, new: Register | None) -> None:
        self.changes += 1
        if old is not None:
            if self._counts(old):
                self._toggle_out(old)
            self._take_out(old)
        if new is not None:
            if self._counts(new):
                self._toggle_in(new)
            self._put_in(new)
        if old is None and new is not None:
            self._key_came(new)
        elif new is None and old is not None:
            self._key_went(old)

    def _key_came(self, register: Register) -> None:
        """Note that a new key is held."""
        self._crowds[register.KIND].add(register)
        if isinstance(register, PresenceRegister):
            self._presence_count += 1
            if crowd := self._group_crowds.get(register.group):
                crowd.add(register)

    def _key_went(self, register: Register) -> None:
        """Note that a key is not held any more."""
        if isinstance(register, PresenceRegister):
            self._presence_count -= 1
            if register.group not in self.presences:
                self._group_crowds.pop(register.group, None)

    def _toggle_in(self, register: Register) -> None:
        self.by_hash[register.hash] = register
        self.include(register)

    def _toggle_out(self, register: Register) -> None:
        self.exclude(register)
        self.by_hash.pop(register.hash, None)

    def _put_in(self, register: Register) -> None:
        if isinstance(register, NodeRegister):
            self.nodes[register.node_id] = register
        elif isinstance(register, GroupRegister):
            self.groups[register.group] = register
        else:
            self.presences.setdefault(register.group, {})[register.member] = register
            self.held_by.setdefault(register.node_id, {})[register.group, register.member] = None

    def _take_out(self, register: Register) -> None:
        if isinstance(register, NodeRegister):
            del self.nodes[register.node_id]
        elif isinstance(register, GroupRegister):
            del self.groups[register.group]
        else:
            members = self.presences[register.group]
            del members[register.member]
            if not members:
                del self.presences[register.group]
            held = self.held_by[register.node_id]
            held.pop((register.group, register.member), None)
            if not held:
                del self.held_by[register.node_id]
