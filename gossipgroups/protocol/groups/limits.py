"""How many registers a replica holds at most, and which: those whose keys have the lowest places.

The place of a key is a hash. In ascending order of places, a key is kept unless one of its limits is reached
already. So what is kept depends only on the set of keys, not on the order in which they came, on their
writers or on their values. Replicas that have received the same keys hold the same ones. Tombstones count
too, but old ones make room first (`State.merge`).

All nodes of a cluster must have the same limits, so these are not part of the configuration.

A presence falls under two limits: that of its group, and that of all presences. The first lies inside the
second, and both use one order. So an evicted key can be forgotten: whatever comes later, it would not be
taken in again.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, Register

MAX_NODES = 131_072
"""Nodes, including dead and departed ones until they are forgotten. 8,192 can be live at once."""
MAX_GROUPS = 65_536
"""Groups, including deleted ones until they are forgotten."""
MAX_MEMBERS = 65_536
"""Presences in one group, including those of members that have left until they are forgotten. This is eight
for each live node."""
MAX_PRESENCES = 262_144
"""Presences in all groups together. The limits of the groups alone would allow 4 thousand million."""
PLACE_BYTES = 16
"""Bytes of a key's place: so many that nobody can find two keys with the same place."""

_STALE = 2
"""A heap is built anew when it has this many times as many entries as its limit."""

Key = tuple[Any, ...]


@dataclass(frozen=True, slots=True)
class Limits:
    """How many registers of each kind may be held. Only tests use other values than these."""

    nodes: int = MAX_NODES
    groups: int = MAX_GROUPS
    members: int = MAX_MEMBERS
    presences: int = MAX_PRESENCES


LIMITS = Limits()
"""The limits of the protocol."""


def place(register: Register) -> int:
    """The place of a register's key in the order by which keys are kept."""
    key: tuple[int | bytes, ...]
    if isinstance(register, NodeRegister):
        key = (register.KIND, register.node_id)
    elif isinstance(register, GroupRegister):
        key = (register.KIND, encode_name(register.group))
    else:
        key = (register.KIND, encode_name(register.group), encode_name(register.member))
    return int.from_bytes(blake2b(pack(key), digest_size=PLACE_BYTES).digest(), "big")


class Crowd:
    """The keys under one limit. Finds the one with the highest place.

    The keys are put into a heap when `highest` is called first. Keys that are no longer held are removed from
    the heap when they come to its top.
    """

    __slots__ = ("_heap", "limit")

    def __init__(self, limit: int) -> None:
        self.limit: int = limit
        self._heap: list[tuple[int, Key]] | None = None

    def add(self, *registers: Register) -> None:
        """Add the keys of registers."""
        if self._heap is not None:
            for register in registers:
                heapq.heappush(self._heap, (-place(register), register.key))
            if len(self._heap) > _STALE * self.limit:
                self._heap = None

    def highest(
        self, held: Iterable[Register], find: Callable[[Key], Register | None]
    ) -> tuple[int, Register]:
        """The highest place, and its register. `held` are all registers under this limit, at least one."""
        if self._heap is None:
            self._heap = [(-place(register), register.key) for register in held]
            heapq.heapify(self._heap)
        while True:
            negative, key = self._heap[0]
            register = find(key)
            if register is not None:
                return -negative, register
            heapq.heappop(self._heap)
