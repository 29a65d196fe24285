"""Rumours: registers and accusations that a node passes on until enough others have them (SWIM, section 4.1).

- The rumour that was told least often goes first. This node tells each at most `limit` times.
- A newer register replaces the older one of its key. So each key has one rumour at most.
- A rumour that travels along a tree goes to all neighbours there. It then counts as told `fanout` times, as
  after a round without a tree. It is told once more at least, as a datagram may be lost.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator
from functools import lru_cache
from math import ceil, log10

from gossipgroups.protocol.packing import pack
from gossipgroups.protocol.registers import GroupRegister, NodeRegister, PresenceRegister, Register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import (
    KINDS,
    MAX_ENTRIES,
    ROOT,
    SILENT,
    Accusation,
    Accusations,
    Repair,
    Rumours,
    Scope,
)

_OVERHEAD = 8
"""Bytes of a section besides its items: its array, kind and lists."""
_AGE_BYTES = 5
_SMALLEST = 20
"""With less room than this, no rumour fits."""
_MISFITS = 16
"""After this many rumours that did not fit, a datagram counts as full. Thousands may wait, as when thousands
of nodes start."""

_TELLING = -1
"""The tier of the rumours that travel along trees in this turn."""

Age = Callable[[Register], int]
"""The age of a tombstone in seconds; 0 for other registers."""


@lru_cache
def retransmit_limit(multiplier: int, live: int) -> int:
    """How often each node tells a rumour: multiplier · ceil(log10(n + 1))."""
    return multiplier * ceil(log10(live + 1))


class Rumour:
    """A register or an accusation to pass on. It never changes."""

    __slots__ = ("chatter", "counts", "is_live_node", "item", "size", "value")

    def __init__(self, item: Register | Accusation, counts: int = 1) -> None:
        self.item: Register | Accusation = item
        self.counts: int = counts
        """How much is added to the count whenever it is told."""
        self.is_live_node: bool = isinstance(item, NodeRegister) and item.status.live
        """Whether this is the register of a live node, which is never a tombstone."""
        self.chatter: bool = _is_chatter(item)
        self.value: Accusation | bytes = item if isinstance(item, Accusation) else item.packed
        """What is sent, before it is packed."""
        self.size: int = len(pack(self.value))


@lru_cache(maxsize=1024)  # nodes tell a rumour within seconds of each other, and then no more
def _rumour_of(register: Register) -> Rumour:
    """The rumour of a register, made once for all nodes of a process."""
    return Rumour(register)


def _is_chatter(item: Register | Accusation) -> bool:
    """Whether this accuses a node of silence, or is the register of a node that has refuted.

    Chatter has a budget of its own, because some nodes are accused and refute over and over. A node that was
    held dead and is back counts too, for the same reason.
    """
    if isinstance(item, Accusation):
        return item.evidence == SILENT
    return isinstance(item, NodeRegister) and item.status is Status.ALIVE and item.incarnation > 0


def _scope(item: Register | Accusation) -> Scope | None:
    """The scope that proves, when it has settled, that all nodes have this; `None` if none does."""
    if isinstance(item, Accusation):
        return None
    if isinstance(item, PresenceRegister):
        return item.group
    if isinstance(item, NodeRegister) and (item.incarnation or item.status is Status.SUSPECT):
        return None  # the digest of the live set does not say who is a suspect
    return ROOT


class RumourQueue:
    """Rumours in tiers, by how often they were told. Within a tier, the oldest goes first."""

    __slots__ = ("_tiers", "_told", "fresh_chatter")

    def __init__(self) -> None:
        self.fresh_chatter: int = 0
        """Rumours that were never told and are chatter."""
        self._told: dict[Hashable, int] = {}
        """How often each rumour was told, by its key."""
        self._tiers: dict[int, dict[Hashable, Rumour]] = {}

    def __len__(self) -> int:
        return len(self._told)

    @property
    def fresh_news(self) -> int:
        """Rumours that were never told and are not chatter."""
        return len(self._tiers.get(0, ())) - self.fresh_chatter

    def add(self, register: Register, told: int = 0) -> None:
        """Pass a register on, as if it had been told this often already."""
        self.drop(register.key)
        self._put(register.key, _rumour_of(register), told)

    def accuse(self, accusation: Accusation, *, confirms: bool = False) -> None:
        """Pass an accusation on. One that only confirms another is told half as often."""
        key = (accusation.subject, accusation.accuser)
        self.drop(key)
        self._put(key, Rumour(accusation, counts=2 if confirms else 1), 0)

    def tree_news(self, most: int) -> list[Register]:
        """The registers never told that travel along trees; none if more than `most` were never told.

        These are the changes of groups, and the ends of nodes.
        """
        fresh = self._tiers.get(0, {})
        if not fresh or len(fresh) > most:
            return []
        items = [rumour.item for rumour in fresh.values()]
        return [
            item
            for item in items
            if isinstance(item, (GroupRegister, PresenceRegister))
            or (isinstance(item, NodeRegister) and not item.status.live)
        ]

    def start_telling(self, registers: Iterable[Register]) -> None:
        """Put these registers into every datagram that has room, without counting."""
        for register in registers:
            self._move(register.key, _TELLING)

    def stop_telling(self, told: int) -> None:
        """End what `start_telling` has begun. Its registers count as told this often."""
        for key in list(self._tiers.get(_TELLING, ())):
            self._move(key, told)

    def drop(self, key: Hashable) -> None:
        """Stop passing on the rumour with this key."""
        told = self._told.pop(key, None)
        if told is not None:
            tier = self._tiers[told]
            rumour = tier.pop(key)
            self.fresh_chatter -= rumour.chatter and told == 0
            if not tier:
                del self._tiers[told]

    def settled(self, scopes: Iterable[Scope]) -> None:
        """Drop the rumours that all nodes have, because these scopes have settled."""
        told = frozenset(scopes)
        for key in [key for key, rumour in self._rumours() if _scope(rumour.item) in told]:
            self.drop(key)

    def take(self, room: int, limit: int, age: Age) -> list[bytes]:
        """Pack the least told rumours into sections of at most `room` bytes, and count them as told."""
        telling = _Telling(age)
        chosen: list[tuple[int, list[Hashable]]] = []
        count = misfits = 0
        for told in sorted(self._tiers):
            keys: list[Hashable] = []
            chosen.append((told, keys))
            for key, rumour in self._tiers[told].items():
                if cost := telling.put(rumour, room):
                    room -= cost
                    count += 1
                    keys.append(key)
                else:
                    misfits += 1
                if room < _SMALLEST or misfits == _MISFITS or count == MAX_ENTRIES:
                    break
            else:
                continue
            break
        for told, keys in chosen:
            if told != _TELLING:  # `stop_telling` counts those
                self._count(told, keys, limit)
        return telling.sections()

    def _count(self, told: int, keys: Iterable[Hashable], limit: int) -> None:
        """Count these rumours of one tier as told once more."""
        tier = self._tiers[told]
        for key in keys:
            rumour = tier.pop(key)
            now_told = told + rumour.counts
            if told == 0:
                self.fresh_chatter -= rumour.chatter
            if now_told < limit:
                self._told[key] = now_told
                self._tiers.setdefault(now_told, {})[key] = rumour
            else:
                del self._told[key]
        if not tier:
            del self._tiers[told]

    def _rumours(self) -> Iterator[tuple[Hashable, Rumour]]:
        for tier in self._tiers.values():
            yield from tier.items()

    def _move(self, key: Hashable, told: int) -> None:
        rumour = self._tiers[self._told[key]][key]
        self.drop(key)
        self._put(key, rumour, told)

    def _put(self, key: Hashable, rumour: Rumour, told: int) -> None:
        """Add a rumour whose key is not in the queue."""
        self._told[key] = told
        self.fresh_chatter += rumour.chatter and told == 0
        self._tiers.setdefault(told, {})[key] = rumour


class _Telling:
    """Collects the rumours of one datagram: registers, tombstones with their ages, and accusations."""

    def __init__(self, age: Age) -> None:
        self._age = age
        self._registers: list[bytes | Accusation] = []
        self._spent: list[bytes | Accusation] = []
        """The tombstones."""
        self._ages: list[int] = []
        self._accusations: list[bytes | Accusation] = []

    def put(self, rumour: Rumour, room: int) -> int:
        """Add a rumour if there is room. Returns the bytes that it takes, or 0."""
        item, section, age = rumour.item, self._registers, 0
        if rumour.is_live_node:
            pass  # most rumours, when many nodes start
        elif isinstance(item, Accusation):
            section = self._accusations
        elif age := self._age(item):
            section = self._spent
        cost = rumour.size + (_AGE_BYTES if age else 0) + (0 if section else _OVERHEAD)
        if cost > room:
            return 0
        section.append(rumour.value)
        if age:
            self._ages.append(age)
        return cost

    def sections(self) -> list[bytes]:
        """The sections, packed."""
        sections = []
        if self._registers:
            sections.append(pack((KINDS[Rumours], self._registers)))
        if self._spent:
            sections.append(pack((KINDS[Repair], self._spent, self._ages)))
        if self._accusations:
            sections.append(pack((KINDS[Accusations], self._accusations)))
        return sections
