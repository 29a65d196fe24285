"""The outbox: coalescing, piggybacking, sequence numbers and the anti-amplification limit."""

from functools import partial
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import DATAGRAM_BYTES, TARGET_DATAGRAM_BYTES
from gossipgroups.protocol.ids import Peer
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.dissemination import RumourQueue
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import (
    MAX_SECTIONS,
    SILENT,
    Accusation,
    Ack,
    BusyReport,
    Cookie,
    Joining,
    Nack,
    Rumours,
    Section,
    Want,
)
from gossipgroups.protocol.wire.outbox import ROOM, RUMOUR_SECTIONS, Outbox
from gossipgroups.protocol.wire.seal import SEAL_BYTES, TAGGED_BYTES, TaggedSeal
from tests.support.nodes import CLUSTER, a_node, a_peer, an_address, an_id, opened


def _outbox() -> Outbox:
    return Outbox(an_id(1), TaggedSeal(CLUSTER))


def _no_rumours(room: int) -> list[bytes]:
    return []


def _challenge(peer: Peer) -> bytes:
    return pack_section(Cookie(0, bytes(8)))


sections: st.SearchStrategy[Section] = st.one_of(
    st.builds(Nack, st.integers(0, 2**32 - 1)),
    st.integers(0, 150).map(lambda count: Want(bytes(8 * count))),
)


@given(st.lists(st.tuples(st.integers(0, 2), sections), max_size=80))
def test_every_section_is_sent_once_and_in_order(added: list[tuple[int, Section]]) -> None:
    outbox = _outbox()
    for number, section in added:
        outbox.add(a_peer(number), pack_section(section))
    assert all((a_peer(number) in outbox) == any(to == number for to, _ in added) for number in range(3))
    datagrams = outbox.drain(_no_rumours, _challenge)
    assert a_peer(0) not in outbox
    received: dict[int, list[Section]] = {0: [], 1: [], 2: []}
    for datagram, address in datagrams:
        assert len(datagram) <= DATAGRAM_BYTES
        message = opened(datagram)
        assert message.sender == an_id(1)
        assert 1 <= len(message.sections) <= MAX_SECTIONS
        received[[an_address(0), an_address(1), an_address(2)].index(address)] += message.sections
    for number, delivered in received.items():
        assert delivered == [section for peer, section in added if peer == number]


@given(st.lists(sections, max_size=60))
def test_new_datagram_starts_only_when_previous_is_full(added: list[Section]) -> None:
    outbox = _outbox()
    for section in added:
        outbox.add(a_peer(0), pack_section(section))
    packets = [opened(datagram).sections for datagram, _ in outbox.drain(_no_rumours, _challenge)]
    for first, second in pairwise(packets):
        size = sum(len(pack_section(item)) for item in first)
        assert size + len(pack_section(second[0])) > ROOM or len(first) >= MAX_SECTIONS - RUMOUR_SECTIONS


def test_remaining_space_is_filled_with_rumours() -> None:
    outbox = _outbox()
    first = pack_section(Want(bytes(800)))
    outbox.add(a_peer(0), first)
    outbox.open(a_peer(0))
    offered: list[int] = []

    def fill(room: int) -> list[bytes]:
        offered.append(room)
        return [pack_section(Rumours([bytes(room - 7)]))]

    ((datagram, _),) = outbox.drain(fill, _challenge)
    assert offered == [ROOM + SEAL_BYTES - TAGGED_BYTES - len(first)]
    assert TARGET_DATAGRAM_BYTES - 4 <= len(datagram) <= TARGET_DATAGRAM_BYTES
    assert [type(item) for item in opened(datagram).sections] == [Want, Rumours]


def test_section_slots_are_reserved_for_every_kind_of_rumour() -> None:
    for count in range(2 * MAX_SECTIONS):
        queue = RumourQueue()
        queue.add(a_node(2))
        queue.add(a_node(3, status=Status.DEAD))
        queue.accuse(Accusation(an_id(4), 0, an_id(1), SILENT))
        queue.report_busy(BusyReport(an_id(4), 0, 1))
        outbox = _outbox()
        for number in range(count):
            outbox.add(a_peer(0), pack_section(Nack(number)))
        outbox.open(a_peer(0))
        datagrams = outbox.drain(
            partial(queue.take, limit=1, age=lambda register: int(not register.status.live)), _challenge
        )
        assert sum(len(opened(datagram).sections) for datagram, _ in datagrams) == count + RUMOUR_SECTIONS


def test_rumours_are_piggybacked_only_on_last_datagram() -> None:
    outbox = _outbox()
    for _ in range(4):
        outbox.add(a_peer(0), pack_section(Rumours([bytes(250)] * 4)))
    outbox.open(a_peer(0))
    rumour = pack_section(Rumours([b"r"]))
    kinds = [
        [type(item) for item in opened(datagram).sections]
        for datagram, _ in outbox.drain(lambda room: [rumour], _challenge)
    ]
    assert kinds == [[Rumours], [Rumours], [Rumours], [Rumours, Rumours]]


def test_gossip_target_gets_datagram_only_if_rumours_exist() -> None:
    outbox = _outbox()
    outbox.open(a_peer(0))
    assert outbox.drain(_no_rumours, _challenge) == []
    outbox.open(a_peer(0))
    outbox.open(a_peer(0))
    rumour = pack_section(Rumours([b"r"]))
    assert len(outbox.drain(lambda room: [rumour], _challenge)) == 1


def test_rumours_are_piggybacked_only_for_gossip_targets() -> None:
    outbox = _outbox()
    outbox.add(a_peer(0), pack_section(Nack(1)))
    ((datagram, _),) = outbox.drain(lambda room: [pack_section(Rumours([b"r"]))], _challenge)
    assert opened(datagram).sections == [Nack(1)]


def test_gossip_reuses_datagram_already_queued_for_the_peer() -> None:
    outbox = _outbox()
    outbox.add(a_peer(0), pack_section(Nack(1)))
    outbox.open(a_peer(0))
    assert len(outbox.drain(_no_rumours, _challenge)) == 1


@given(st.lists(st.tuples(st.booleans(), sections), max_size=80), st.integers(1, 4000), st.integers(1, 3))
def test_replies_to_unvalidated_peer_never_exceed_received_bytes(
    added: list[tuple[bool, Section]], size: int, datagrams: int
) -> None:
    outbox = _outbox()
    for _ in range(datagrams):
        outbox.limit(a_peer(0), size)
    answered = []
    for to_peer, section in added:
        if outbox.answer(a_peer(0 if to_peer else 1), pack_section(section)) and to_peer:
            answered.append(section)
    assert outbox.limited(a_peer(0))
    out = outbox.drain(_no_rumours, _challenge)
    replies = [datagram for datagram, address in out if address == an_address(0)]
    assert sum(len(datagram) for datagram in replies) <= size * datagrams
    received = [section for datagram in replies for section in opened(datagram).sections]
    challenges = [section for section in received if isinstance(section, Cookie)]
    assert [section for section in received if section not in challenges] == answered
    assert len(challenges) <= (len(answered) < sum(to_peer for to_peer, _ in added))
    others = [
        section
        for datagram, address in out
        if address != an_address(0)
        for section in opened(datagram).sections
    ]
    assert others == [section for to_peer, section in added if not to_peer]


def test_withheld_reply_triggers_challenge_and_validation_lifts_limit() -> None:
    outbox = _outbox()
    outbox.limit(a_peer(0), 80)
    assert not outbox.answer(a_peer(0), pack_section(Want(bytes(80))))
    ((datagram, _),) = outbox.drain(_no_rumours, _challenge)
    assert opened(datagram).sections == [Cookie(0, bytes(8))]
    outbox.limit(a_peer(0), 80)
    assert not outbox.answer(a_peer(0), pack_section(Want(bytes(80))))
    outbox.unlimit(a_peer(0))
    assert outbox.answer(a_peer(0), pack_section(Want(bytes(80))))
    ((datagram, _),) = outbox.drain(_no_rumours, _challenge)
    assert opened(datagram).sections == [Want(bytes(80))]


def test_sequence_numbers_are_shared_across_peers() -> None:
    outbox = _outbox()
    for index in range(3):
        outbox.add(a_peer(index), pack_section(Nack(1)))
    assert [opened(datagram).number for datagram, _ in outbox.drain(_no_rumours, _challenge)] == [1, 2, 3]
    outbox.add(a_peer(1), pack_section(Nack(1)))
    ((datagram, _),) = outbox.drain(_no_rumours, _challenge)
    assert (opened(datagram).number, opened(datagram).receiver) == (4, an_id(1))


def test_peers_over_limit_are_challenged_in_order() -> None:
    outbox = _outbox()
    order = [5, 2, 7, 1, 6, 3, 8, 4]
    for number in order:
        outbox.limit(a_peer(number), TAGGED_BYTES + 20)
        assert not outbox.answer(a_peer(number), pack_section(Want(bytes(80))))
    assert [address for _, address in outbox.drain(_no_rumours, _challenge)] == [
        an_address(peer) for peer in order
    ]


def test_add_together_never_splits_sections_or_exceeds_a_limit():
    sections = [Ack(1, 2), Joining(0)]
    packed = [pack_section(section) for section in sections]
    for filled in range(ROOM - 20, ROOM + 20):
        outbox = Outbox(an_id(0), TaggedSeal(CLUSTER))
        outbox.add(a_peer(1), bytes(filled))
        outbox.add_together(a_peer(1), packed)
        datagram, _ = outbox.drain(lambda room: [], lambda peer: b"")[-1]
        assert datagram.endswith(b"".join(packed))
        assert len(datagram) <= TARGET_DATAGRAM_BYTES
    outbox.limit(a_peer(1), outbox.size_of(b"".join(packed)) - 1)
    outbox.add_together(a_peer(1), packed)
    assert a_peer(1) not in outbox


def test_sections_that_belong_together_are_not_sent_beyond_the_limit():
    outbox, together = _outbox(), [pack_section(Ack(1, 0)), pack_section(Joining(1))]
    outbox.limit(a_peer(2), outbox.size_of(b"".join(together)))
    for _ in range(2):
        outbox.add_together(a_peer(2), together)
    sent = [
        section
        for datagram, _ in outbox.drain(_no_rumours, _challenge)
        for section in opened(datagram).sections
    ]
    assert [section for section in sent if not isinstance(section, Cookie)] == [Ack(1, 0), Joining(1)]
