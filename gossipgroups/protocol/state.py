"""The state of one node: the replica, and everything that is computed from it.

`merge` and `forget` are the only ways to change it. After each of them, the views, the live set, the
tombstones and `epochs_digest` fit the registers that are held.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import lru_cache

from gossipgroups.events import (
    AddressUnreachable,
    Event,
    Isolated,
    NodeFailed,
    NodeJoined,
    NodeLeft,
    NodeSuspected,
    Reconnected,
)
from gossipgroups.protocol.groups.epochs import exists
from gossipgroups.protocol.groups.limits import LIMITS, Limits
from gossipgroups.protocol.groups.memberships import Memberships
from gossipgroups.protocol.groups.replica import Change, Crowded, Replica
from gossipgroups.protocol.groups.tombstones import Tombstones, is_tombstone
from gossipgroups.protocol.groups.view import Views
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import (
    REGISTER_CACHE,
    GroupRegister,
    NodeRegister,
    PresenceRegister,
    Register,
)
from gossipgroups.protocol.sightings import Sightings
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.live import LiveSet


class State:
    """Replica, views, live set, tombstones and own memberships of one node."""

    def __init__(self, me: NodeId, forget_after: float, limits: Limits = LIMITS) -> None:
        self.me = me
        self.replica: Replica = Replica(limits, me)
        self.views: Views = Views(self.replica)
        self.live: LiveSet = LiveSet()
        self.memberships: Memberships = Memberships(me)
        self.tombstones: Tombstones = Tombstones(self.replica, forget_after)
        self.epochs_digest: int = 0
        """The digest of the groups that exist. With the live set, they are the view of the root."""
        self.events: list[Event] = []
        self.changed_groups: set[str] = set()
        """Groups whose register has changed since the last `Snapshot`, which clears this. `Settler` adds
        those whose view has changed."""
        self.unreported_groups: dict[str, None] = {}
        """Groups whose register has changed since the root was reported last, in the order of their last
        changes. `Reports` clears this."""
        self._version_1_nodes = 0
        """How many live nodes speak only version 1 of the protocol."""
        self.nodes_changed: bool = False
        """Whether any node's register has changed since the last `Snapshot`, which clears this."""
        self.sightings: Sightings = Sightings()

    @property
    def own(self) -> NodeRegister:
        """This node's own register."""
        return self.replica.nodes[self.me]

    def unwritten(self, group: str, member: str) -> bytes | None:
        """The capabilities that a member of this node is to have, if its register has others."""
        shown, wanted = self.views[group].get(member), self.memberships.get(group, member)
        if shown is None or wanted is None or shown.node_id != self.me:
            return None
        return wanted.capabilities if wanted.capabilities != shown.capabilities else None

    def shown(self, group: str) -> dict[str, PresenceRegister]:
        """The view of a group as the application sees it, with the updates that wait for the next batch."""
        view = self.views.copy(group)
        for member in self.memberships.updated.get(group, ()):
            if (capabilities := self.unwritten(group, member)) is not None:
                view[member] = replace(view[member], capabilities=capabilities)
        return view

    def merge(
        self, register: Register, now: float, age: float = 0.0, accuser: NodeId | None = None
    ) -> Change | None:
        """Merge a register. Returns the change, or `None` if there is nothing new.

        If the register is a tombstone, it has been one for `age` seconds. `accuser`: who suspects its node.
        """
        if self.tombstones.refuses(register, age) or self._is_useless(register):
            return None
        change = self.replica.merge(register)
        if change is not None:
            if change.evicted is not None:
                self.tombstones.evicted(change.evicted, now)
                self._follow(Change(change.evicted, None))
                if isinstance(change.evicted, GroupRegister):
                    # `StateUpdater.clean_up_evicted` ends the group, so its view need not be compared.
                    self.views.touched.pop(change.evicted.group, None)
            self.tombstones.changed(change.old, register, now, age)
            self._follow(change, accuser)
        return change

    def add_nodes(self, registers: Sequence[Register]) -> list[NodeRegister]:
        """Merge these registers up to the first that is not of a new, live node. Returns the merged ones.

        No two may have the same key. When many nodes start, each merges the registers of all others. So this
        leaves out all steps of `merge` that find nothing to do then.
        """
        nodes, held_by, alive = self.replica.nodes, self.replica.held_by, Status.ALIVE
        new: list[NodeRegister] = []
        for each in registers[: max(0, self.replica.limits.nodes - len(nodes))]:
            if not isinstance(each, NodeRegister) or each.status is not alive or each.speaks_only_version_1:
                break
            if each.node_id in nodes or each.node_id in held_by or each.node_id == self.me:
                break
            new.append(each)
        if new:
            node_ids = [each.node_id for each in new]
            self.replica.add_nodes(new)
            self.live.add(*node_ids)
            self.sightings.changed_at.update(dict.fromkeys(node_ids, self.tombstones.now))
            self.nodes_changed = True
            self.events += [_event_of(NodeJoined, each) for each in new]
        return new

    def crowded(self, register: Register) -> Crowded | None:
        """The limit that leaves no room for this register; `None` if it has room.

        It also has room if its key is held already, or if an old tombstone can be forgotten for it.
        """
        crowded = None if self.replica.find(register) else self.replica.crowded(register)
        return None if crowded is None or self._oldest_tombstone(crowded, register) else crowded

    def tombstone_to_forget_for(self, register: Register, age: float) -> Register | None:
        """The tombstone to forget before this register is merged; `None` if there is no need, or none."""
        if self.replica.has_room:
            return None
        crowded = None if self.replica.find(register) else self.replica.crowded(register)
        if crowded is None or self.tombstones.refuses(register, age):
            return None
        return self._oldest_tombstone(crowded, register)

    def _is_useless(self, register: Register) -> bool:
        """Whether this is a new tombstone, and another register would have to go for it."""
        return (
            not self.replica.has_room
            and not self.tombstones.are_compared  # otherwise all nodes must hold the same ones
            and self.replica.find(register) is None
            and self.replica.crowded(register) is not None
            and is_tombstone(self.replica, register)
        )

    def _oldest_tombstone(self, crowded: Crowded, register: Register) -> Register | None:
        if isinstance(register, PresenceRegister) and crowded.name == "members":
            return self.tombstones.oldest("members", register.group)
        return self.tombstones.oldest(crowded.name)

    def forget(self, register: Register) -> bool:
        """Drop a register. Returns false if it is not held any more."""
        change = self.replica.drop(register)
        if change is not None:
            self.tombstones.drop(register)
            self._follow(change)
        return change is not None

    def name_of(self, node_id: NodeId | None) -> str | None:
        """The name of a node; `None` if it is not known."""
        register = None if node_id is None else self.replica.nodes.get(node_id)
        return None if register is None else register.name

    def _follow(self, change: Change, accuser: NodeId | None = None) -> None:
        """Update everything that depends on a register that has changed."""
        register = change.new or change.old
        if isinstance(register, GroupRegister):
            for each in (change.old, change.new):
                if isinstance(each, GroupRegister) and exists(each.epoch):
                    self.epochs_digest ^= each.hash
            self.changed_groups.add(register.group)
            self.unreported_groups.pop(register.group, None)
            self.unreported_groups[register.group] = None
        elif isinstance(register, NodeRegister):
            old = change.old.status if isinstance(change.old, NodeRegister) else None
            new = change.new.status if isinstance(change.new, NodeRegister) else None
            self._status_changed(register, old, new, accuser)
            self.nodes_changed = True
        self.views.apply(change)

    def _status_changed(
        self, register: NodeRegister, old: Status | None, new: Status | None, accuser: NodeId | None
    ) -> None:
        node_id = register.node_id
        if new is None:
            self.sightings.forget(node_id)
        elif new is not old:
            # A node that is gone may have been so before this one heard of it.
            self.sightings.changed_at[node_id] = self.tombstones.now - self.tombstones.age(register)
        was_live = old is not None and old.live
        is_live = new is not None and new.live
        if is_live != was_live and register.speaks_only_version_1:
            self._version_1_nodes += 1 if is_live else -1
            self.tombstones.set_compared(self._version_1_nodes > 0)
        if is_live and not was_live:
            self.live.add(node_id)
            self._tell(NodeJoined, register)
        if new is Status.SUSPECT:
            self.live.suspects.add(node_id)
            if old is not Status.SUSPECT:
                self._tell_suspected(register, accuser)
        elif old is Status.SUSPECT:
            self.live.suspects.discard(node_id)
        if was_live and not is_live:
            self.live.remove(node_id)
            self._tell(NodeLeft if new is Status.LEFT else NodeFailed, register)

    def tell_of_own(self, event: type[AddressUnreachable | Isolated | Reconnected]) -> None:
        """Report an event of this node itself."""
        self.events.append(event(self.me, self.own.name, self.own.address))

    def _tell_suspected(self, register: NodeRegister, accuser: NodeId | None) -> None:
        if register.node_id != self.me:
            told = NodeSuspected(register.node_id, register.name, register.address, self.name_of(accuser))
            self.events.append(told)

    def _tell(self, event: Callable[[NodeId, str, Address], Event], register: NodeRegister) -> None:
        if register.node_id != self.me:
            self.events.append(_event_of(event, register))


@lru_cache(maxsize=REGISTER_CACHE)
def _event_of(event: Callable[[NodeId, str, Address], Event], register: NodeRegister) -> Event:
    """An event about a node, made once for all coordinators of a process."""
    return event(register.node_id, register.name, register.address)
