"""Replica size limits and deterministic eviction.

A key's eviction priority is its hash. Keys are kept in ascending order of priority until a limit is reached.
The result depends only on the set of keys, not on their arrival order, writers or values, so full replicas
still converge. Tombstones count towards the limits, but old ones are evicted first.

The limits are not configurable, because they must be identical on all nodes.

A membership record counts towards both a per-group and a global limit. These are nested and use the same
order, so an evicted key need not be remembered: no later arrival can make it eligible again.
"""

import heapq
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Any, NamedTuple

from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register

MAX_NODES = 131_072
"""Maximum number of nodes, including tombstones. Up to 8,192 can be live simultaneously."""
MAX_GROUPS = 65_536
"""Maximum number of groups, including tombstones."""
MAX_MEMBERS = 65_536
"""Maximum membership records per group, including tombstones: eight per live node."""
MAX_RECORDS = 262_144
"""Maximum membership records in total. The per-group limit alone would allow 4 billion."""
PRIORITY_BYTES = 16
"""Size of an eviction priority, large enough to make finding a collision infeasible."""

_REBUILD_FACTOR = 2
"""A heap is rebuilt when its size exceeds this multiple of its limit."""

Key = tuple[Any, ...]


class Limits(NamedTuple):
    """The maximum number of registers of each kind. Only tests override the defaults."""

    nodes: int = MAX_NODES
    groups: int = MAX_GROUPS
    members: int = MAX_MEMBERS
    presences: int = MAX_RECORDS
    reserve_from: int = MAX_GROUPS // 2
    """The number of groups from which the claim groups are created in advance."""


LIMITS = Limits()


def eviction_priority(register: Register) -> int:
    """Return the eviction priority of a register's key. The highest is evicted first."""
    key: tuple[int | bytes, ...]
    if isinstance(register, NodeRegister):
        key = (register.KIND, register.node_id)
    elif isinstance(register, GroupRegister):
        key = (register.KIND, encode_name(register.group))
    else:
        key = (register.KIND, encode_name(register.group), encode_name(register.member))
    return int.from_bytes(blake2b(pack(key), digest_size=PRIORITY_BYTES).digest(), "big")


class EvictionHeap:
    """A max-heap of the keys under one limit, ordered by eviction priority.

    The heap is built on the first call to `highest`, and stale keys are removed lazily.
    """

    __slots__ = ("_heap", "limit")

    def __init__(self, limit: int) -> None:
        self.limit: int = limit
        self._heap: list[tuple[int, Key]] | None = None

    def add(self, *registers: Register) -> None:
        """Track the keys of newly stored registers."""
        if self._heap is not None:
            for register in registers:
                heapq.heappush(self._heap, (-eviction_priority(register), register.key))
            if len(self._heap) > _REBUILD_FACTOR * self.limit:
                self._heap = None

    def highest(
        self, stored: Iterable[Register], find: Callable[[Key], Register | None]
    ) -> tuple[int, Register]:
        """Return the highest priority and its register among `stored`, which must not be empty."""
        if self._heap is None:
            self._heap = [(-eviction_priority(register), register.key) for register in stored]
            heapq.heapify(self._heap)
        while True:
            negative, key = self._heap[0]
            register = find(key)
            if register is not None:
                return -negative, register
            heapq.heappop(self._heap)
