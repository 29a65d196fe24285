"""Tombstones: registers that only say that something is gone.

A node that was cut off may still hold a group, a member or another node that is long gone. Without tombstones
it would bring them back. So each node keeps the tombstones that it has seen come about:

- a node that is dead or has left;
- a group that was deleted;
- a presence whose member has left, whose node is gone, or whose epoch is over.

Tombstones are not compared with other nodes, and not sent to nodes that start. Instead, a node that brings an
older state of a key is sent the tombstone (`Reconciler.correct`). So a restart costs nothing, even with
thousands of them.

A tombstone is forgotten `forget_after` seconds after it has come about. It is sent with its age, so that no
node keeps it for longer, and one that is too old is not taken in again. Of dead nodes only the last
`MAX_DEAD_NODES` are kept. If a node that was cut off for all that time brings an older one back, the failure
detector finds it dead again.
"""

from __future__ import annotations

from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import islice
from math import inf

from gossipgroups.protocol.groups.epochs import exists
from gossipgroups.protocol.groups.memberships import is_open_end
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.view import is_present
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register

MAX_DEAD_NODES = 8_192
"""Tombstones of nodes: as many as can be live at once, so that there is room for either side of a
partition."""
FORGOTTEN_A_TURN = 100
"""How many tombstones beyond that limit are dropped in one turn. There may be many when the last node that
speaks only version 1 has gone."""
YOUNG = 60.0
"""Seconds for which a tombstone makes no room for others: an older register of its key may still arrive."""
SLACK = 64
"""How many outdated entries the queue may have, besides as many as are valid."""


def is_tombstone(replica: Replica, register: Register) -> bool:
    """Whether a register only says that something is gone."""
    if isinstance(register, NodeRegister):
        return not register.status.live
    if isinstance(register, GroupRegister):
        return not exists(register.epoch)
    holder = replica.nodes.get(register.node_id)
    return not (is_present(replica, register) or is_open_end(register, holder))


class Tombstones:
    """The tombstones of one replica, and their ages. Times are in seconds on the node's clock."""

    def __init__(self, replica: Replica, forget_after: float) -> None:
        self._replica = replica
        self._forget_after = forget_after
        self.are_compared: bool = False
        """Whether tombstones are compared with other nodes."""
        self.now: float = 0.0
        """The node's clock."""
        self._by_limit: dict[tuple[str, str], dict[int, None]] = {}
        """The hashes of the tombstones under each limit, in the order in which this node got them."""
        self._since: dict[int, float] = {}
        """When each tombstone has come about, by its hash."""
        self._queue: list[tuple[float, int]] = []
        """When each tombstone has come about, and its hash: a heap. Some entries are outdated."""

    def __len__(self) -> int:
        return len(self._since)

    def set_compared(self, are_compared: bool) -> None:
        """Set whether tombstones are compared with other nodes.

        They must be while nodes that speak only version 1 are live. Those compare them, and would repair for
        ever.
        """
        if are_compared != self.are_compared:
            self.are_compared = are_compared
            change = self._replica.include if are_compared else self._replica.exclude
            for key in self._since:
                if register := self._replica.by_hash.get(key):
                    change(register)

    def changed(self, old: Register | None, new: Register, now: float, age: float) -> None:
        """Note a merged register. If it is a tombstone, it has been one for `age` seconds."""
        if old is not None:
            self.drop(old)
        self._judge([new], now, age)
        was = old.status.live if isinstance(old, NodeRegister) else None
        if not isinstance(new, NodeRegister) or new.status.live != was:
            self._judge(self._dependents(new), now, age)

    def evicted(self, register: Register, now: float) -> None:
        """Note that a register was evicted. The presences of its node or group are tombstones from now on."""
        self.drop(register)
        self._judge(self._dependents(register), now, 0.0)

    def refuses(self, register: Register, age: float) -> bool:
        """Whether a register is a tombstone that other nodes have forgotten already."""
        old = age >= self._forget_after
        return old and self._replica.find(register) is None and is_tombstone(self._replica, register)

    def age(self, register: Register) -> int:
        """The age of a tombstone in whole seconds; 0 for other registers."""
        since = self._since.get(register.hash)
        return 0 if since is None else max(0, round(self.now - since))

    def oldest(self, limit: str, group: str = "") -> Register | None:
        """The tombstone to drop first where a limit of the replica is reached.

        `limit` is "nodes", "groups", "presences", or "members" for the presences of one group. Returns `None`
        if there is no tombstone, if it is young, or if other nodes would bring it back.
        """
        keys = self._by_limit.get((limit, group))
        if self.are_compared or not keys:
            return None
        oldest = next(iter(keys))
        return self._replica.by_hash[oldest] if self._since[oldest] + YOUNG <= self.now else None

    @property
    def node_count(self) -> int:
        """How many nodes are dead or have left."""
        return len(self._by_limit.get(("nodes", ""), ()))

    def last_nodes(self, count: int) -> list[Register]:
        """The nodes that were lost last."""
        return [
            self._replica.by_hash[key]
            for key in islice(reversed(self._by_limit.get(("nodes", ""), {})), count)
        ]

    @property
    def deadline(self) -> float:
        """When a tombstone may have to be forgotten; infinity if there are none."""
        return self._queue[0][0] + self._forget_after if self._queue else inf

    def expired(self, now: float) -> list[Register]:
        """The tombstones to forget now."""
        nodes = self._by_limit.get(("nodes", ""), {})
        if len(nodes) <= MAX_DEAD_NODES and now < self.deadline:
            return []
        excess = 0 if self.are_compared else max(0, len(nodes) - MAX_DEAD_NODES)
        old = dict.fromkeys(islice(nodes, min(excess, FORGOTTEN_A_TURN)))
        while self.deadline <= now:
            since, key = heappop(self._queue)
            if self._since.get(key) == since:
                old[key] = None
        return [self._replica.by_hash[key] for key in old if key in self._replica.by_hash]

    def _dependents(self, register: Register) -> Iterable[Register]:
        """The presences that may become tombstones, or stop being some, when this register changes."""
        if isinstance(register, NodeRegister):
            held = self._replica.held_by.get(register.node_id, ())
            return [self._replica.presences[group][member] for group, member in held]
        if isinstance(register, GroupRegister):
            return self._replica.presences.get(register.group, {}).values()
        return ()

    def _judge(self, registers: Iterable[Register], now: float, age: float) -> None:
        """Find out which of these registers are tombstones."""
        for register in registers:
            if not is_tombstone(self._replica, register):
                if register.hash in self._since:
                    self.drop(register)
                    self._replica.include(register)
            elif register.hash not in self._since and register.hash in self._replica.by_hash:
                self._since[register.hash] = now - age
                heappush(self._queue, (now - age, register.hash))
                if not self._replica.is_own(register):  # a node that has left keeps its own to the end
                    for limit in limits_of(register):
                        self._by_limit.setdefault(limit, {})[register.hash] = None
                if not self.are_compared:
                    self._replica.exclude(register)
        if len(self._queue) > SLACK + 2 * len(self._since):
            self._queue = [(since, key) for key, since in self._since.items()]
            heapify(self._queue)

    def drop(self, register: Register) -> None:
        """Note that a register is no tombstone any more, or is no longer held."""
        if self._since.pop(register.hash, None) is None:
            return
        for limit in limits_of(register):
            keys = self._by_limit.get(limit, {})
            keys.pop(register.hash, None)
            if not keys:
                self._by_limit.pop(limit, None)


def limits_of(register: Register) -> tuple[tuple[str, str], ...]:
    """The limits of the replica that a register counts under, each with its group if it has one."""
    if isinstance(register, NodeRegister):
        return (("nodes", ""),)
    if isinstance(register, GroupRegister):
        return (("groups", ""),)
    return ("members", register.group), ("presences", "")
