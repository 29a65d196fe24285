"""Records what each node holds, and which views it has held before. The other checks use this.

Views are computed from the registers alone. Each view has a *mark*, which identifies it: the exclusive or of
16-byte hashes of its presences. The library's own digests are not used.

If a node accepts datagrams of another node's clone, it takes the clone for that node. From then on, what the
clone has held counts as held by the original.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from functools import lru_cache
from hashlib import blake2b

from gossipgroups.protocol.groups.memberships import is_open_end
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, PresenceRegister, Register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, WHOLE, Scope
from sims.engine import Process
from sims.invariants.broken import Broken

Mark = int
Pair = tuple[Register | None, Register]
"""The old register of a key, and the new one."""
NOTHING: Mark = 0
Position = tuple[int, int, int]
"""The state of a scope at a node: stamp, digest of the view, digest of the live set."""
Key = tuple[object, ...]


@lru_cache(maxsize=65_536)
def mark(packed: bytes) -> Mark:
    """The mark of one register or id."""
    return int.from_bytes(blake2b(packed, digest_size=16, person=b"checks").digest(), "big")


def marks(packed: Iterable[bytes]) -> Mark:
    """The mark of several registers or ids."""
    total = NOTHING
    for each in packed:
        total ^= mark(each)
    return total


def is_live(register: Register | None) -> bool:
    """Whether this is the register of a node that is alive or suspect."""
    return isinstance(register, NodeRegister) and register.status in (Status.ALIVE, Status.SUSPECT)


def is_takeover(old: Register | None, new: Register) -> bool:
    """Whether a member id goes from one node to another."""
    return (
        isinstance(old, PresenceRegister)
        and isinstance(new, PresenceRegister)
        and old.node_id != new.node_id
        and None not in (old.capabilities, new.capabilities)
    )


def is_over(replica: Replica, register: Register) -> bool:
    """Whether a register says only that something is gone."""
    if isinstance(register, NodeRegister):
        return not is_live(register)
    if isinstance(register, GroupRegister):
        return register.epoch % 2 == 0
    if is_open_end(register, replica.nodes.get(register.node_id)):
        return False
    group = replica.groups.get(register.group)
    return (
        register.capabilities is None
        or not is_live(replica.nodes.get(register.node_id))
        or group is None
        or group.epoch % 2 == 0
        or group.epoch != register.epoch
    )


def view_of(replica: Replica, group: str) -> dict[str, PresenceRegister]:
    """The members of a group and their presences, computed from the registers."""
    register = replica.groups.get(group)
    if register is None or register.epoch % 2 == 0:
        return {}
    epoch, nodes = register.epoch, replica.nodes
    return {
        member: presence
        for member, presence in replica.presences.get(group, {}).items()
        if presence.epoch == epoch
        and presence.capabilities is not None
        and is_live(nodes.get(presence.node_id))
    }


def alive_of(replica: Replica) -> list[NodeId]:
    """The nodes that are alive and not suspect. A view has converged only if all of them have held it."""
    return [node_id for node_id, register in replica.nodes.items() if register.status is Status.ALIVE]


def registers_of(replica: Replica) -> list[Register]:
    """All registers of nodes, groups and members."""
    presences = (each for members in replica.presences.values() for each in members.values())
    return [*replica.nodes.values(), *replica.groups.values(), *presences]


class Holding:
    """What one node held at the last call of `look`, and the marks of all views that it has held."""

    def __init__(self, process: Process) -> None:
        self.process = process
        self.views: dict[str, Mark] = {}
        """The marks of the current views."""
        self.had: dict[Scope, set[Mark]] = defaultdict(lambda: {NOTHING})
        """The marks of all views held so far. At first there are no groups, and no group has members."""
        self.been: set[tuple[Scope, Position]] = set()
        """All positions that the node has had."""
        self.live = NOTHING
        self.groups = NOTHING
        self.forgotten = 0
        """How many registers the node has forgotten."""
        self.dropped: list[Register] = []
        """The registers that the node has forgotten before the last call of `look`."""
        self._changes = -1
        self._registers: dict[int, Register] = {}
        self._by_key: dict[Key, Register] = {}

    def look(self, longest: float) -> list[Pair]:
        """Return what has changed since the last call, oldest first.

        No clock has counted more than `longest` seconds, so no register can be older.
        """
        replica = self.process.node.state.replica
        self.dropped.clear()
        if replica.changes == self._changes:
            return []
        self._changes = replica.changes
        known = self._registers
        pairs = []
        remade: set[str] = set()
        """Groups that were forgotten and made again since the last call, and so were their members."""
        for key_hash, register in replica.by_hash.items():
            if key_hash not in known:
                key = register.key
                old = self._by_key.get(key)
                if old is not None and old.rank > register.rank and self._may_forget(replica, old, longest):
                    # It was forgotten and received again in one call.
                    self._dropped(old)
                    if isinstance(old, GroupRegister):
                        remade.add(old.group)
                    old = None
                pairs.append((old, register))
                self._by_key[key] = register
                if replica.find(register) is not register:
                    raise Broken("maps", f"{self.process.name}: its maps do not hold {register}")
        for old, new in pairs:
            if old is not None:
                known.pop(old.hash, None)
            known[new.hash] = new
        if len(self._by_key) != len(replica.by_hash):
            self._forget(replica, longest, remade)
        return pairs

    def _forget(self, replica: Replica, longest: float, remade: set[str]) -> None:
        """Record forgotten registers. They must be old, and say only that something is gone."""
        for register in [each for each in self._by_key.values() if each.hash not in replica.by_hash]:
            was_member = isinstance(register, PresenceRegister) and register.group in remade
            if not (was_member or self._may_forget(replica, register, longest)):
                raise Broken("maps", f"{self.process.name} lost a register before its time: {register}")
            del self._by_key[register.key]
            self._dropped(register)

    def _may_forget(self, replica: Replica, register: Register, longest: float) -> bool:
        return longest >= self.process.node.config.forget_after and is_over(replica, register)

    def _dropped(self, register: Register) -> None:
        del self._registers[register.hash]
        self.forgotten += 1
        self.dropped.append(register)

    def follow(self, pairs: list[Pair]) -> list[str]:
        """Update the marks of all views that these changes may affect. Returns the groups of these views."""
        replica = self.process.node.state.replica
        touched: dict[str, None] = {}
        for old, new in pairs:
            if isinstance(new, NodeRegister):
                if is_live(old) != is_live(new):
                    self.live ^= mark(new.node_id)
                    held = (
                        group
                        for group, members in replica.presences.items()
                        if any(each.node_id == new.node_id for each in members.values())
                    )
                    touched.update(dict.fromkeys(held))
            else:
                touched[new.group] = None
                if isinstance(new, GroupRegister):
                    for each in (old, new):
                        if isinstance(each, GroupRegister) and each.epoch % 2:
                            self.groups ^= mark(each.packed)
        for group in touched:
            view = view_of(replica, group)
            self.views[group] = marks(each.packed for each in view.values())
            self.had[group].add(self.views[group])
        self.had[ROOT].add(self.of(ROOT))
        self.had[WHOLE].add(self.of(WHOLE))
        return list(touched)

    def of(self, scope: Scope) -> Mark:
        """The mark of the current view of a scope."""
        if isinstance(scope, str):
            return self.views.get(scope, NOTHING)
        root = self.live ^ self.groups
        if scope == ROOT:
            return root
        for each in self.views.values():
            root ^= each
        return root


class Holdings:
    """The holdings of all nodes that have ever run, and of their clones."""

    def __init__(self) -> None:
        self._all: dict[NodeId, Holding] = {}
        self._clones: dict[Address, Holding] = {}
        self._accepted_clones: dict[NodeId, list[Holding]] = defaultdict(list)
        """The clones of a node whose datagrams others have accepted."""

    def __getitem__(self, node_id: NodeId) -> Holding:
        return self._all[node_id]

    def __contains__(self, node_id: NodeId) -> bool:
        return node_id in self._all

    def __len__(self) -> int:
        return len(self._all)

    def add(self, process: Process) -> Holding:
        """Begin to record what a process holds."""
        holding = self._all[process.node.node_id] = Holding(process)
        return holding

    def add_clone(self, process: Process) -> None:
        """Begin to record what a clone holds."""
        self._clones[process.address] = Holding(process)

    def of_clone(self, process: Process) -> Holding:
        """The holding of a clone."""
        return self._clones[process.address]

    def clone_accepted(self, address: Address) -> None:
        """Record that a node has accepted a datagram of the clone at this address."""
        clone = self._clones[address]
        accepted = self._accepted_clones[clone.process.node.node_id]
        if clone not in accepted:
            accepted.append(clone)

    def in_name_of(self, node_id: NodeId) -> list[Holding]:
        """The holdings that count as a node's: its own, and those of clones whose datagrams others accept."""
        own = [self._all[node_id]] if node_id in self._all else []
        return own + self._accepted_clones[node_id] if node_id in self._accepted_clones else own

    def who_never_held(self, process: Process, scope: Scope) -> str | None:
        """The first node that a process holds alive, and that has never held its current view of a scope."""
        held = self[process.node.node_id].of(scope)
        for other in alive_of(process.node.state.replica):
            if not any(held in each.had[scope] for each in self.in_name_of(other)):
                return self._all[other].process.name if other in self._all else other.hex()
        return None
