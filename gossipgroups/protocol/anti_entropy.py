"""Repair: two nodes find out where their replicas differ, and exchange only those registers.

    A --Buckets-->  B    A's 64 digests, without the empty ones
    A <--Hashes---  B    B's hashes where they differ; where A holds nothing, the registers at once (Repair)
    A --Repair--->  B    what B lacks
    A --Want----->  B    which registers A lacks
    A <--Repair---  B    these

Two sets of 64-bit hashes are compared, interval by interval. Any message may be lost: the next digest that
differs starts another repair, which also finds what an answer had no room for. To start and to answer repairs
costs a budget, so no node repairs with all others at once.

A node joins a cluster in the same way. As it holds only its own register, no hashes need to be compared.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, islice
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.groups.digest import (
    buckets_of,
    interval,
    pack_hashes,
    read_summary,
    unpack_hashes,
)
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Peer, Random
from gossipgroups.protocol.registers import Register
from gossipgroups.protocol.token_bucket import Budget
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import MAX_ENTRIES, Buckets, Hashes, Interval, Repair, Want
from gossipgroups.protocol.wire.outbox import ROOM, Outbox

CALM = 0.25
"""A difference is repaired if nothing has changed here for a gossip interval, or if the last repair was this
many probe periods ago."""
HASHES_EACH = 120
"""Hashes in one message: 8 bytes each, with room for the bounds of the intervals."""
_BOUNDS = 3
"""The room that the bounds of an interval take, in hashes."""
REPAIR_ROOM = ROOM - 16
_LONG_HEADS = 8
"""The most bytes that the length and the age of a register take in a `Repair`."""
_SHORT_HEADS = 3
"""The bytes that they take if the length is below 256 and the age is 0."""
REQUESTS = 1024
"""Requests that wait to be answered. Further ones are dropped, and their senders must ask again."""
ANSWERS_A_TURN = 8192
"""Datagrams of answers in one turn, which takes a few tenths of a second. The other requests wait for the
next turn, so that acks go out in between. This limit does not apply to nodes that have just started."""
ANSWERS_A_SECOND, ANSWERS_AT_ONCE = 640.0, 65_536.0
"""Datagrams of answers to all peers together, in a second and at once. One second allows the full answers
that four nodes may ask for. The burst is for two full answers to each of `REQUESTS` nodes, as when a large
cluster starts at one seed: while the first are sent, more nodes start."""
LISTINGS_A_TURN = 64
"""Peers whose `Hashes` are compared in one turn."""
LOOKS_A_SECOND, LOOKS_AT_ONCE = 400_000.0, 4_000_000.0
"""Hashes that are looked at to answer others, in a second and at once. This takes 0.1 s and 1 s of work."""


class Reconciler:
    """Starts repairs, and answers those of other nodes at the end of the turn. Both have a budget."""

    __slots__ = (
        "_age",
        "_answers",
        "_budget",
        "_config",
        "_last_repair",
        "_listings",
        "_looks",
        "_outbox",
        "_random",
        "_replica",
        "_requests",
        "_sent",
        "_sent_in_all",
        "calm_at",
        "started",
    )

    def __init__(
        self,
        replica: Replica,
        outbox: Outbox,
        config: Config,
        age: Callable[[Register], int],
        random: Random,
        now: float,
    ) -> None:
        self._replica = replica
        self._outbox = outbox
        self._config = config
        self._age = age
        self._random = random
        self._answers = Budget(ANSWERS_A_SECOND, ANSWERS_AT_ONCE)
        self._looks = Budget(LOOKS_A_SECOND, LOOKS_AT_ONCE)
        self._budget = Budget(config.repair_rate, max(1.0, 2 * config.repair_rate))
        self._requests: dict[Peer, Buckets] = {}
        self._listings: dict[Peer, list[Interval]] = {}
        self._sent: dict[Peer, int] = {}
        self._sent_in_all = 0
        self._last_repair = now
        self.calm_at: float = now + config.gossip_interval
        """When all nodes should have what has changed."""
        self.started: int = 0
        """How many repairs this node has started."""

    def differs(self, peer: Peer, now: float) -> None:
        """Repair with a node whose state differs, unless rumours are still on their way."""
        calm = now >= self.calm_at
        due = now - self._last_repair >= CALM * self._config.probe_period
        if (calm or due) and self.start(peer, now):
            self._last_repair = now

    def start(self, peer: Peer, now: float) -> bool:
        """Start a repair. Returns false if the peer's address is not validated, or the budget is used up."""
        if self._outbox.withholds(peer) or not self._budget.spend(1, now):
            return False
        self.started += 1
        self._outbox.add(peer, self.request())
        return True

    def request(self) -> bytes:
        """The first message of a repair, packed."""
        return pack_section(Buckets(*self._replica.tree.summary()))

    def on_buckets(self, peer: Peer, section_untrusted: Buckets) -> None:
        """Note a request. `flush` answers it at the end of the turn."""
        mask, digests = section_untrusted
        room = peer in self._requests or len(self._requests) < REQUESTS
        if room and mask.bit_count() * 8 == len(digests):
            self._requests[peer] = section_untrusted

    @property
    def askers(self) -> Collection[Peer]:
        """The peers whose requests wait for an answer."""
        return self._requests

    def on_hashes(self, peer: Peer, section_untrusted: Hashes) -> None:
        """Note which hashes a peer holds. `flush` compares them with all others of the turn."""
        if peer in self._listings or len(self._listings) < LISTINGS_A_TURN:
            self._listings.setdefault(peer, []).extend(section_untrusted.intervals)

    def flush(self, now: float) -> None:
        """Answer the requests and the `Hashes` of this turn."""
        if self._requests or self._listings:
            self._answer_all(now)
        self._sent.clear()
        self._sent_in_all = 0

    def on_want(self, peer: Peer, section_untrusted: Want, now: float) -> None:
        """Send the registers that a peer asks for."""
        by_hash = self._replica.by_hash
        wanted = dict.fromkeys(unpack_hashes(section_untrusted.hashes))
        self.push(peer, [by_hash[key] for key in wanted if key in by_hash], now)

    def correct(self, peer: Peer, outdated: Iterable[Register], now: float) -> None:
        """Send a peer the tombstones that outrank these registers, which it has sent.

        Tombstones are not compared, so no repair would bring them.
        """
        held = ((register, self._replica.find(register)) for register in outdated)
        gone = [
            tombstone
            for register, tombstone in held
            if tombstone and tombstone != register and not self._replica.is_compared(tombstone)
        ]
        self.push(peer, gone, now)

    def _answer_all(self, now: float) -> None:
        self._requests = {each: what for each, what in self._requests.items() if self._is_proved(each)}
        listings = {each: what for each, what in self._listings.items() if self._is_proved(each)}
        self._listings = {}
        if self._answers.ready_at(1, now) > now:
            self._requests, listings = {}, {}  # no answers are left for now: the peers must ask again
        if not (self._requests or listings) or not self._looks.spend(self._hashes(), now):
            return  # the requests wait for a later turn, and all are answered together
        for peer, intervals in listings.items():
            self._compare(peer, intervals, now)
        self._answer_newcomers(now)
        while self._requests and self._sent_in_all < ANSWERS_A_TURN:
            if self._answers.ready_at(1, now) > now:
                self._requests = {}
                return
            peer = next(iter(self._requests))
            self._answer(peer, self._requests.pop(peer), now)

    def _answer_newcomers(self, now: float) -> None:
        """Send the nodes that have just started as many registers as fit an answer, packed once for all.

        A node that waited for a later turn would meanwhile hear of the others, and ask each of them.
        """
        newcomers = [peer for peer, request in self._requests.items() if self._is_newcomer(peer, request)]
        if newcomers:
            registers = chain.from_iterable(bucket.values() for bucket in self._replica.compared)
            messages = list(islice(self._pack(registers), self._config.repair_datagrams))
            for peer in newcomers:
                del self._requests[peer]
                self._send(peer, messages, now)

    def _is_newcomer(self, peer: Peer, request: Buckets) -> bool:
        """Whether a peer holds only its own register. The hash of that is then its only digest."""
        register = self._replica.nodes.get(peer.node_id)
        return register is not None and request.digests == pack_hashes([register.hash])

    def deadline(self, now: float) -> float:
        """When the waiting requests can be answered; infinity without any."""
        return self._looks.ready_at(self._hashes(), now) if self._requests else inf

    def _is_proved(self, peer: Peer) -> bool:
        return not self._outbox.withholds(peer)

    def _hashes(self) -> int:
        """How many hashes may have to be looked at to answer all requests of a turn."""
        return sum(map(len, self._replica.compared))

    def _compare(self, peer: Peer, intervals: list[Interval], now: float) -> None:
        """Send what a peer lacks in these intervals, and ask for what this node lacks."""
        by_hash, mine = self._replica.by_hash, self._replica.compared
        intervals = sorted(set(intervals))
        firsts, lasts = [each.first for each in intervals], [each.last for each in intervals]
        if any(first <= last for first, last in zip(firsts[1:], lasts, strict=False)):
            return  # with overlapping intervals, the same registers would be sent again and again
        buckets = sorted({place for each in intervals for place in buckets_of(each.first, each.last)})
        if not self._looks.spend(sum(len(mine[bucket]) for bucket in buckets), now):
            return
        theirs: set[int] = set()
        for first, last, packed in intervals:
            theirs.update(key for key in unpack_hashes(packed) if first <= key <= last)
        lacked = (
            by_hash[key]
            for bucket in buckets
            for key in mine[bucket]
            if (place := bisect_right(firsts, key)) and key <= lasts[place - 1] and key not in theirs
        )
        self.push(peer, lacked, now)
        wanted = [key for key in sorted(theirs) if key not in by_hash]
        for some in _chunks(wanted, HASHES_EACH):
            self._outbox.answer(peer, pack_section(Want(pack_hashes(some))))

    def _answer(self, peer: Peer, request: Buckets, now: float) -> None:
        """Send registers for the buckets that are empty at the peer, and hashes for others that differ."""
        theirs = read_summary(*request)
        digests = self._replica.tree.buckets
        differing = [bucket for bucket, digest in enumerate(digests) if digest != theirs[bucket]]
        mine = self._replica.compared
        empty = [bucket for bucket in differing if not theirs[bucket]]
        self.push(peer, (each for bucket in empty for each in mine[bucket].values()), now)
        listed = [bucket for bucket in differing if theirs[bucket]]
        room = HASHES_EACH * (self._config.repair_datagrams - self._sent.get(peer, 0))
        # If not all fit, begin at a random bucket. Otherwise the same ones would be cut off each time.
        cut = sum(len(mine[bucket]) + _BOUNDS for bucket in listed) > room
        first = self._random.randrange(len(listed)) if cut else 0
        self._send(peer, chain(_list(listed[first:], mine), _list(listed[:first], mine)), now)

    def push(self, peer: Peer, registers: Iterable[Register], now: float) -> None:
        """Send registers to a peer, as many as the limits allow."""
        self._send(peer, self._pack(registers), now)

    def _pack(self, registers: Iterable[Register]) -> Iterator[bytes]:
        """Yields the messages with these registers. Each fills a datagram."""
        packed: list[bytes] = []
        ages: list[int] = []
        room = REPAIR_ROOM
        for register in registers:
            size, age = len(register.packed), self._age(register)
            size += _LONG_HEADS if age or size > 0xFF else _SHORT_HEADS
            if packed and (size > room or len(packed) >= MAX_ENTRIES):
                yield pack_section(Repair(packed, ages if any(ages) else []))
                packed, ages, room = [], [], REPAIR_ROOM
            packed.append(register.packed)
            ages.append(age)
            room -= size
        if packed:
            yield pack_section(Repair(packed, ages if any(ages) else []))

    def _send(self, peer: Peer, messages: Iterable[bytes], now: float) -> None:
        """Send messages to a peer, as many as may go to it in this turn."""
        for message in messages:
            sent = self._sent.get(peer, 0)
            if sent >= self._config.repair_datagrams or not self._answers.spend(1, now):
                return
            self._sent[peer] = sent + 1
            self._sent_in_all += 1
            self._outbox.answer(peer, message)


def _list(buckets: Sequence[int], mine: Sequence[Collection[int]]) -> Iterator[bytes]:
    """Messages with the hashes that are held in these buckets, in ascending order."""
    intervals: list[Interval] = []
    room = HASHES_EACH
    for bucket in buckets:
        hashes = sorted(mine[bucket])
        first, last = interval(bucket)
        for some in _chunks(hashes, HASHES_EACH - _BOUNDS) or [[]]:
            until = last if not hashes or some[-1] == hashes[-1] else some[-1]
            if len(some) + _BOUNDS > room or len(intervals) >= MAX_ENTRIES:
                yield pack_section(Hashes(intervals))
                intervals, room = [], HASHES_EACH
            intervals.append(Interval(first, until, pack_hashes(some)))
            room -= len(some) + _BOUNDS
            first = until + 1
    if intervals:
        yield pack_section(Hashes(intervals))


def _chunks(items: list[int], size: int) -> list[list[int]]:
    return [items[at : at + size] for at in range(0, len(items), size)]
