"""The digest tree and anti-entropy repair: replicas converge despite packet loss and duplication."""

import random
from itertools import chain, cycle
from math import inf

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups.config import DATAGRAM_BYTES, Config
from gossipgroups.protocol import anti_entropy
from gossipgroups.protocol.anti_entropy import (
    HASH_SCAN_BURST,
    HASH_SCAN_RATE,
    LISTINGS_PER_TURN,
    MAX_QUEUED_REQUESTS,
    REPLY_BURST,
    REPLY_RATE,
    Reconciler,
)
from gossipgroups.protocol.groups.digest import (
    BUCKETS,
    DigestTree,
    interval,
    pack_hashes,
    read_summary,
    unpack_hashes,
)
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import Peer
from gossipgroups.protocol.registers import MAX_CAPABILITIES, MembershipRegister, Register, decode_register
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import Buckets, Hashes, Interval, Repair, Section, Want
from gossipgroups.protocol.wire.outbox import ROOM, Outbox
from gossipgroups.protocol.wire.seal import TaggedSeal
from tests.support.nodes import CLUSTER, a_node, a_peer, a_record, an_id, opened, registers, replica_of

hashes = st.integers(0, 2**64 - 1)


@given(st.lists(hashes), st.randoms(use_true_random=False))
def test_digest_tree_is_order_independent_and_toggle_is_reversible(
    items: list[int], rng: random.Random
) -> None:
    one, other = DigestTree(), DigestTree()
    for item in items:
        one.toggle(item)
    shuffled = [*items, 7, 7]
    rng.shuffle(shuffled)
    for item in shuffled:
        other.toggle(item)
    assert (one.root, one.buckets) == (other.root, other.buckets)
    for item in items:
        one.toggle(item)
    assert (one.root, one.buckets) == (0, [0] * BUCKETS)


@given(st.lists(hashes, unique=True))
def test_summary_round_trips_and_omits_empty_buckets(items: list[int]) -> None:
    tree = DigestTree()
    for item in items:
        tree.toggle(item)
    mask, digests = tree.summary()
    assert read_summary(mask, digests) == tree.buckets
    assert len(digests) == 8 * mask.bit_count()
    assert mask.bit_count() <= len(items)


@given(hashes)
def test_intervals_divide_the_hash_space(item: int) -> None:
    inside = [bucket for bucket in range(BUCKETS) if interval(bucket)[0] <= item <= interval(bucket)[1]]
    assert inside == [item >> 58]
    assert [interval(bucket)[0] for bucket in range(1, BUCKETS)] == [
        interval(bucket)[1] + 1 for bucket in range(BUCKETS - 1)
    ]
    assert (interval(0)[0], interval(BUCKETS - 1)[1]) == (0, 2**64 - 1)


class Side:
    """A replica and its reconciler, wired together as in a node."""

    def __init__(self, number: int, stored: list[Register], config: Config = Config.lan()) -> None:
        self.number = number
        self.now = 0.0
        self.round_trip = 0.0
        self.peer = a_peer(number)
        self.replica: Replica = replica_of(stored)
        self.outbox = Outbox(an_id(number), TaggedSeal(CLUSTER))
        self.ages: dict[Register, int] = {}
        self.received: dict[Register, int] = {}
        self.reconciler = Reconciler(
            self.replica,
            self.outbox,
            config,
            lambda register: self.ages.get(register, 0),
            lambda node_id: self.round_trip,
            random.Random(number),
            0.0,
        )

    def receive(self, source: Peer, sections: list[Section]) -> None:
        for section in sections:
            match section:
                case Repair(packed, ages):
                    for encoded, age in zip(packed, ages or [0] * len(packed), strict=True):
                        register = decode_register(encoded)
                        assert register is not None
                        self.received[register] = age
                        self.replica.merge(register)
                case Buckets():
                    self.reconciler.on_buckets(source, section)
                case Hashes():
                    self.reconciler.on_hashes(source, section)
                case Want():
                    self.reconciler.on_want(source, section, self.now)
                case _:
                    raise AssertionError(section)

    def send(self) -> list[list[Section]]:
        self.reconciler.flush(self.now)
        datagrams = [datagram for datagram, _ in self.outbox.drain(lambda capacity: [], lambda peer: b"")]
        assert all(len(datagram) <= DATAGRAM_BYTES for datagram in datagrams)
        return [opened(datagram).sections for datagram in datagrams]


def _repair(
    one: Side, other: Side, *, rng: random.Random | None = None, lost: float = 0.0, repeated: float = 0.0
) -> int:
    """Start repairs from alternating sides until the replicas match, and return the number of repairs."""
    sides = (one, other)
    for attempt in range(1, 200):
        assert sides[attempt % 2].reconciler.start(sides[1 - attempt % 2].peer, float(attempt))
        for _ in range(6):
            for source, target in (sides, sides[::-1]):
                for sections in source.send():
                    if rng is None or rng.random() >= lost:
                        target.receive(source.peer, sections)
                    if rng is not None and rng.random() < repeated:
                        target.receive(source.peer, sections)
        if one.replica.digest == other.replica.digest:
            assert one.replica.by_hash == other.replica.by_hash
            return attempt
    raise AssertionError("not equal after 200 repairs")


lists = st.lists(registers, max_size=30)


@pytest.mark.long
@given(lists, lists)
def test_one_repair_merges_two_replicas(first: list[Register], second: list[Register]) -> None:
    one, other = Side(1, first), Side(2, second)
    union = replica_of([*first, *second])
    assert _repair(one, other) == 1
    assert one.replica.by_hash == union.by_hash


@pytest.mark.long
@given(lists, lists, st.randoms(use_true_random=False))
def test_repair_converges_despite_loss_and_duplication(
    first: list[Register], second: list[Register], rng: random.Random
) -> None:
    one, other = Side(1, first), Side(2, second)
    union = replica_of([*first, *second])
    _repair(one, other, rng=rng, lost=0.4, repeated=0.3)
    assert one.replica.by_hash == other.replica.by_hash == union.by_hash


def _records(count: int, seed: int) -> list[Register]:
    rng = random.Random(seed)
    return [
        a_record(f"g{rng.randrange(50)}", f"m{number}", rng.randrange(500), clock=seed)
        for number in range(count)
    ]


@pytest.mark.parametrize(("mine", "theirs"), [(0, 1), (0, 300), (1, 0), (300, 0)])
def test_one_repair_fills_an_empty_replica(mine: int, theirs: int) -> None:
    one, other = Side(1, _records(mine, 1)), Side(2, _records(theirs, 1))
    assert _repair(one, other) == 1
    assert len(one.replica.by_hash) == len(other.replica.by_hash) == max(mine, theirs)


@pytest.mark.parametrize("missing", [1, 30, 3000])
def test_large_replicas_converge(missing: int) -> None:
    everything = _records(3000, 5)
    rng = random.Random(missing)
    absent = set(rng.sample(everything, missing))
    one, other = Side(1, [register for register in everything if register not in absent]), Side(2, everything)
    attempts = _repair(one, other, rng=rng, lost=0.05)
    assert len(one.replica.by_hash) == 3000
    if missing == 1:
        assert attempts <= 4


def test_small_difference_between_large_replicas_needs_few_datagrams() -> None:
    everything = _records(3000, 5)
    one, other = Side(1, everything[1:]), Side(2, everything)
    assert one.reconciler.start(other.peer, 0.0)
    count = 0
    for _ in range(4):
        for source, target in ((one, other), (other, one)):
            for sections in source.send():
                count += 1
                target.receive(source.peer, sections)
    assert one.replica.digest == other.replica.digest
    assert count <= 6


def test_large_bucket_is_split_and_only_differences_are_sent() -> None:
    crowded = [register for register in _records(20_000, 5) if register.hash >> 58 == 0]
    assert len(crowded) > 250
    mine, theirs = set(crowded[:5]), set(crowded[5:12])
    one = Side(1, [register for register in crowded if register not in theirs])
    other = Side(2, [register for register in crowded if register not in mine])
    assert _repair(one, other) == 1
    assert (set(one.received), set(other.received)) == (theirs, mine)


def test_overlapping_intervals_cause_no_duplicate_replies() -> None:
    side = Side(1, [a_node(1)])
    everything, half = Interval(0, 2**64 - 1, b""), Interval(0, 2**63, b"")
    side.receive(a_peer(2), [Hashes([everything] * 20), Hashes([everything])])
    assert side.send() == [[Repair([a_node(1).packed], [])]]
    side.receive(a_peer(2), [Hashes([everything, half])])
    assert side.send() == []


def test_hashes_outside_their_interval_are_not_requested() -> None:
    side = Side(1, [a_node(1)])
    inside, outside = (5).to_bytes(8, "big"), (11).to_bytes(8, "big")
    side.receive(a_peer(2), [Hashes([Interval(1, 10, inside + outside)])])
    assert side.send() == [[Want(inside)]]


def test_longest_registers_fit_a_datagram() -> None:
    longest: list[Register] = [
        MembershipRegister(
            "g" * 255, f"{number:0255}", 2**48 - 1, an_id(1), 2**48 - 1, bytes(MAX_CAPABILITIES)
        )
        for number in range(20)
    ]
    one, other = Side(1, []), Side(2, longest)
    other.ages = dict.fromkeys(longest, 2**32 - 1)
    assert _repair(one, other) == 1
    assert one.received == other.ages


@pytest.mark.long
@given(
    st.lists(st.tuples(st.integers(0, 300), st.sampled_from([0, 0, 1, 2**32 - 1])), min_size=1, max_size=4)
)
def test_repair_datagrams_are_filled_but_fit_minimum_mtu(kinds: list[tuple[int, int]]) -> None:
    ages: dict[Register, int] = {
        a_record("g", f"m{number}", 1, capabilities=bytes(size)): age
        for number, (size, age) in zip(range(80), cycle(kinds))
    }
    side = Side(2, list(ages))
    side.ages = ages
    side.reconciler.push(a_peer(1), ages, 0.0)
    sizes = [len(pack_section(section)) for sections in side.send() for section in sections]
    assert max(sizes) <= ROOM
    if not any(ages.values()):
        assert min(sizes[:-1]) > 0.9 * ROOM - max(len(register.packed) for register in ages)


def test_all_new_nodes_receive_full_state_in_one_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anti_entropy, "REPLIES_PER_TURN", 1)
    seed = Side(0, [a_node(number) for number in range(1000)])
    newcomers = {a_peer(number).address: Side(number, [a_node(number)]) for number in range(1, 4)}
    for newcomer in newcomers.values():
        seed.receive(newcomer.peer, [Buckets(*newcomer.replica.tree.summary())])
    seed.reconciler.flush(0.0)
    for datagram, address in seed.outbox.drain(lambda capacity: [], lambda peer: b""):
        newcomers[address].receive(seed.peer, opened(datagram).sections)
    assert {newcomer.replica.digest for newcomer in newcomers.values()} == {seed.replica.digest}


def test_repair_sends_a_bounded_number_of_datagrams() -> None:
    config = Config.lan().but(repair_datagrams=2)
    one, other = Side(1, [], config), Side(2, _records(3000, 5), config)
    assert one.reconciler.start(other.peer, 0.0)
    for sections in one.send():
        other.receive(one.peer, sections)
    assert len(other.send()) == 2


def test_hash_listings_are_bounded_and_eventually_cover_all_buckets() -> None:
    side = Side(1, _records(5000, 5), Config.lan().but(repair_datagrams=4))
    listed: set[int] = set()
    for _ in range(200):
        side.receive(a_peer(2), [Buckets(2**64 - 1, bytes(range(1, 65)) * 8)])
        messages = [section for sections in side.send() for section in sections]
        assert len(messages) == 4
        for hashes in messages:
            assert isinstance(hashes, Hashes)
            firsts = [span.first for span in hashes.intervals]
            assert firsts == sorted(firsts)
            listed.update(first >> 58 for first in firsts)
    assert listed == set(range(BUCKETS))


def _hashes_listed_in_repeated_replies(side, request):
    listed = set()
    for _ in range(100):
        side.receive(a_peer(2), [request])
        for section in chain.from_iterable(side.send()):
            if isinstance(section, Hashes):
                for span in section.intervals:
                    listed.update(unpack_hashes(span.hashes))
    return listed


@pytest.mark.long
@pytest.mark.parametrize("count", [3300, 3600])
def test_listing_that_would_fit_only_in_full_datagrams_covers_all_buckets(count):
    """Buckets keep differing while their records lack a node, which may be in the last bucket."""
    side = Side(1, _records(count, 5))
    all_differ = Buckets(2**64 - 1, pack_hashes([1] * BUCKETS))
    assert len(_hashes_listed_in_repeated_replies(side, all_differ)) == count


@pytest.mark.long
def test_large_bucket_is_covered_although_registers_fill_most_of_the_reply():
    side = Side(1, _records(12_000, 5), Config.lan().but(repair_datagrams=4))
    crowded = side.replica.compared[0]
    assert len(crowded) > anti_entropy.HASHES_PER_MESSAGE
    others_are_empty = Buckets(1, pack_hashes([1]))
    assert len(_hashes_listed_in_repeated_replies(side, others_are_empty)) == len(crowded)


def test_replies_per_peer_and_turn_are_bounded() -> None:
    side = Side(1, stored := _records(3000, 5), Config.lan().but(repair_datagrams=4))
    wanted = b"".join(register.hash.to_bytes(8, "big") for register in stored)
    side.receive(a_peer(2), [Want(wanted), Buckets(2**64 - 1, bytes(range(1, 65)) * 8), Want(wanted)])
    assert len(side.send()) == 4
    side.receive(a_peer(2), [Want(wanted)])
    assert len(side.send()) == 4


def test_large_replicas_converge_with_small_replies() -> None:
    config = Config.lan().but(repair_datagrams=4)
    shared = _records(4000, 5)
    one, other = Side(1, shared[:-40], config), Side(2, shared[40:], config)
    assert _repair(one, other) < 100


def test_reply_rate_limit_is_shared_by_all_peers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anti_entropy, "REPLY_BURST", 50.0)
    monkeypatch.setattr(anti_entropy, "REPLY_RATE", 10.0)
    side = Side(1, stored := _records(3000, 5))
    wanted = b"".join(register.hash.to_bytes(8, "big") for register in stored)
    sent = 0
    for side.now in (0.0, 1.0, 2.0):
        for number in range(2, 12):
            side.receive(a_peer(number), [Buckets(0, b""), Want(wanted)])
            sent += len(side.send())
    assert sent == 70
    side.now = 1000.0
    side.receive(a_peer(2), [Buckets(0, b"")])
    assert len(side.send()) == Config.lan().repair_datagrams


@pytest.mark.parametrize("is_newcomer", [False, True])
def test_reply_at_the_rate_limit_is_full_or_absent(is_newcomer: bool) -> None:
    side, full = Side(1, [*_records(3000, 5), a_node(12), a_node(13)]), Config.lan().repair_datagrams
    assert side.reconciler._reply_limit.spend(REPLY_BURST - 1.5 * full, 0.0)
    for number in (12, 13):
        own = side.replica.nodes[an_id(number)].hash
        side.receive(a_peer(number), [Buckets(1, own.to_bytes(8, "big")) if is_newcomer else Buckets(0, b"")])
    assert len(side.send()) == full


class CountingDict(dict[int, Register]):
    """A register index that counts lookups."""

    looked_up = 0

    def __getitem__(self, key: int) -> Register:
        self.looked_up += 1
        return super().__getitem__(key)


@pytest.mark.long
def test_registers_beyond_the_send_limit_are_not_looked_up() -> None:
    side = Side(1, _records(3000, 5))
    stored = side.replica.by_hash = CountingDict(side.replica.by_hash)
    for number in range(2, 202):
        side.receive(a_peer(number), [Buckets(0, b"")])
    sent = [section for sections in side.send() for section in sections]
    registers = sum(len(section.registers) for section in sent if isinstance(section, Repair))
    assert registers > 0
    assert stored.looked_up <= 1.1 * registers


def _listing(stored: list[Register]) -> Hashes:
    """Return a listing of these registers that spans the whole hash space."""
    return Hashes([Interval(0, 2**64 - 1, pack_hashes(sorted(register.hash for register in stored)))])


def test_hash_scans_are_rate_limited_even_without_differences(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(anti_entropy, "HASH_SCAN_BURST", 4 * 3000)
    monkeypatch.setattr(anti_entropy, "HASH_SCAN_RATE", 1.0)
    side = Side(1, stored := _records(3000, 5))
    scans = []
    monkeypatch.setattr(Reconciler, "push", lambda self, peer, missing, now: scans.append(list(missing)))
    for _ in range(10):
        side.receive(a_peer(2), [_listing(stored)])
        assert side.send() == []
    assert scans == [[]] * 4


def test_requests_from_unvalidated_peers_trigger_no_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    side = Side(1, _records(3000, 5))
    monkeypatch.setattr(Outbox, "withholds", lambda self, peer: True)
    for _ in range(10):
        side.receive(a_peer(2), [Buckets(0, b""), Hashes([Interval(0, 1, b"")])])
        assert side.send() == []
    assert side.reconciler._scan_limit.has(HASH_SCAN_BURST, 0.0)


@pytest.mark.long
@pytest.mark.parametrize("stored", [300, 3000, 20_000])
@pytest.mark.parametrize("turns", [20, 1000])
def test_request_flood_is_served_at_the_rate_limit(stored: int, turns: int) -> None:
    side = Side(1, _records(stored, 5))
    assert side.reconciler._reply_limit.spend(REPLY_BURST, 0.0)
    assert side.reconciler._scan_limit.spend(HASH_SCAN_BURST, 0.0)
    sent = 0
    for turn in range(1, turns + 1):
        side.now = turn / turns
        for number in range(1000 // turns):
            side.receive(a_peer(2 + number), [Buckets(0, b"")])
        sent += len(side.send())
    # Each scan of the replica serves the peers that are waiting, which may be a single one.
    per_scan = 1000 // turns * Config.lan().repair_datagrams
    assert 0.9 * min(REPLY_RATE, HASH_SCAN_RATE / stored * per_scan) <= sent <= REPLY_RATE


def test_outgoing_repairs_are_rate_limited() -> None:
    config = Config.lan().but(repair_rate=4)
    one = Side(1, [a_node(1)], config)
    started = sum(one.reconciler.start(a_peer(2), tenth / 10) for tenth in range(100))
    assert started == one.reconciler.started
    assert 2 * 4 + 9.9 * 4 - 1 <= started <= 2 * 4 + 9.9 * 4 + 1


def test_fractional_repair_rate_still_allows_repairs() -> None:
    one = Side(1, [a_node(1)], Config.lan().but(repair_rate=0.4))
    assert [one.reconciler.start(a_peer(2), now) for now in (0.0, 1.0, 2.5)] == [True, False, True]


def test_equal_replicas_send_no_reply() -> None:
    one, other = Side(1, _records(10, 1)), Side(2, _records(10, 1))
    assert one.reconciler.start(other.peer, 0.0)
    for sections in one.send():
        other.receive(one.peer, sections)
    assert other.send() == []


def test_request_queue_is_bounded_and_ignores_malformed_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(anti_entropy, "REPLIES_PER_TURN", 256)
    side = Side(1, _records(3, 1))
    side.reconciler.on_buckets(a_peer(2), Buckets(1, b""))
    assert side.send() == []
    for number in range(MAX_QUEUED_REQUESTS + 5):
        side.reconciler.on_buckets(a_peer(number), Buckets(0, b""))
    sent = []
    while side.reconciler.deadline(0.0) == 0.0:
        side.reconciler.flush(0.0)
        sent.append(len(side.outbox.drain(lambda capacity: [], lambda peer: b"")))
    assert sent == [256] * (MAX_QUEUED_REQUESTS // 256), (
        "replies must be spread over turns to let acks through"
    )
    assert side.reconciler.deadline(0.0) == inf


def test_request_by_hash_returns_only_stored_registers() -> None:
    side = Side(1, [a_node(1), a_node(2)])
    wanted = a_node(2).hash.to_bytes(8, "big") + bytes(8)
    side.receive(a_peer(3), [Want(wanted)])
    assert side.send() == [[Repair([a_node(2).packed], [])]]


def test_repair_includes_tombstone_ages_when_any_is_nonzero() -> None:
    side = Side(1, [a_node(1), a_node(2)])
    side.ages[a_node(2)] = 9
    side.receive(a_peer(3), [Hashes([Interval(0, 2**64 - 1, b"")])])
    ((repair,),) = side.send()
    assert isinstance(repair, Repair)
    assert sorted(zip(repair.registers, repair.ages, strict=True)) == sorted(
        [(a_node(1).packed, 0), (a_node(2).packed, 9)]
    )


intervals = st.builds(
    Interval, hashes, hashes, st.binary(max_size=80).map(lambda packed: packed[: len(packed) // 8 * 8])
)
hostile: st.SearchStrategy[Section] = st.one_of(
    st.builds(Buckets, hashes, st.integers(0, 64).map(lambda count: bytes(8 * count))),
    st.builds(Hashes, st.lists(intervals, max_size=8)),
    st.builds(Want, st.integers(0, 20).map(lambda count: bytes(8 * count))),
)


@settings(max_examples=50)
@given(lists, st.lists(hostile, max_size=4))
def test_arbitrary_requests_never_modify_replica_or_exceed_datagram_size(
    stored: list[Register], sections: list[Section]
) -> None:
    side = Side(1, stored)
    before = dict(side.replica.by_hash)
    side.receive(a_peer(2), sections)
    side.send()
    assert side.replica.by_hash == before


def test_register_requested_twice_is_sent_once() -> None:
    side = Side(1, [a_node(1)])
    side.receive(a_peer(2), [Want(a_node(1).hash.to_bytes(8, "big") * 100)])
    assert side.send() == [[Repair([a_node(1).packed], [])]]


def test_continuous_changes_do_not_prevent_repairs() -> None:
    reconciler = Side(1, [a_node(1)]).reconciler
    for step in range(100, 120):
        reconciler.postpone(step / 10 + 0.2)
        reconciler.on_digest_mismatch(a_peer(2), step / 10)
    assert reconciler.started == 7, "one in every third step"


@pytest.mark.parametrize("datagrams", [1, 2, 3, 4])
def test_truncated_reply_always_has_hashes(datagrams: int) -> None:
    """Records of unknown nodes leave their buckets empty, so a reply with only these is repeated for ever."""
    nodes = [a_node(number) for number in range(10, 500)]
    asker, other = Side(1, nodes[:2]), Side(2, nodes, Config.lan().but(repair_datagrams=datagrams))
    asker.reconciler.start(other.peer, 1.0)
    other.receive(asker.peer, *asker.send())
    assert any(isinstance(section, Hashes) for sections in other.send() for section in sections)


def _first_messages(side, request, kind):
    """Return the first message of this kind from each of many replies to the same request."""
    messages = []
    for _ in range(200):
        side.receive(a_peer(2), [request])
        sections = chain.from_iterable(side.send())
        messages.append(next(section for section in sections if isinstance(section, kind)))
    return messages


def test_every_unlisted_register_is_sometimes_in_the_first_datagram():
    side = Side(1, stored := _records(200, 5))
    repairs = _first_messages(side, _listing([]), Repair)
    assert {packed for repair in repairs for packed in repair.registers} == {each.packed for each in stored}


def test_every_missing_hash_is_sometimes_requested_in_the_first_datagram():
    missing = _records(2 * anti_entropy.HASHES_PER_MESSAGE, 5)
    wants = _first_messages(Side(1, []), _listing(missing), Want)
    assert {key for want in wants for key in unpack_hashes(want.hashes)} == {each.hash for each in missing}


def test_every_hash_is_sometimes_listed_in_the_first_datagram():
    side = Side(1, stored := _records(600, 5))
    listings = _first_messages(side, Buckets(2**64 - 1, pack_hashes([1] * BUCKETS)), Hashes)
    listed = {key for listing in listings for span in listing.intervals for key in unpack_hashes(span.hashes)}
    assert listed == {register.hash for register in stored}


def test_short_listing_is_one_message_wherever_it_starts():
    """A download estimates what it still lacks from the latest message."""
    side = Side(1, _records(20, 5))
    listings = _first_messages(side, Buckets(*replica_of(_records(20, 6)).tree.summary()), Hashes)
    assert all(listing == listings[0] for listing in listings)


def test_unlisted_node_is_always_in_the_first_datagram():
    side = Side(1, [*_records(200, 5), a_node(7)])
    assert all(a_node(7).packed in repair.registers for repair in _first_messages(side, _listing([]), Repair))


def test_first_two_datagrams_of_a_reply_have_registers_and_hashes():
    """The records for the empty buckets may be useless without a group in another bucket."""
    side = Side(1, _records(3000, 5))
    side.receive(a_peer(2), [Buckets(1, pack_hashes([1]))])
    assert {type(section) for sections in side.send()[:2] for section in sections} == {Repair, Hashes}


@pytest.mark.parametrize(("stored", "received", "is_corrected"), [(2, 1, True), (1, 1, False), (1, 2, False)])
def test_only_an_outdated_register_is_answered_with_the_stored_version(stored, received, is_corrected):
    side = Side(1, [register := a_record("g", "m", 1, clock=stored)])
    side.reconciler.correct(a_peer(2), [a_record("g", "m", 1, clock=received)], 0.0)
    assert side.send() == ([[Repair([register.packed], [])]] if is_corrected else [])


@pytest.mark.parametrize("request_", [Buckets(0, b""), _listing([])], ids=["buckets", "hashes"])
@pytest.mark.parametrize(("round_trip", "seconds"), [(0.3, 0.3), (60.0, Config.lan().probe_timeout)])
def test_reply_is_in_flight_for_one_round_trip_to_its_receiver(request_, round_trip, seconds):
    side = Side(1, [a_node(1)])
    side.round_trip = round_trip
    side.receive(a_peer(2), [request_])
    side.send()
    assert side.reconciler.has_reply_in_flight(a_peer(2), 0.99 * seconds)
    assert not side.reconciler.has_reply_in_flight(a_peer(2), seconds)
    assert not side.reconciler.has_reply_in_flight(a_peer(3), 0.0)


def test_hashes_of_only_a_few_peers_are_compared_in_one_turn():
    side = Side(0, [a_node(0)])
    empty_listing = Hashes([Interval(0, 2**64 - 1, b"")])
    for number in range(1, LISTINGS_PER_TURN + 2):
        side.receive(a_peer(number), [empty_listing])
    assert len(side.send()) == LISTINGS_PER_TURN
