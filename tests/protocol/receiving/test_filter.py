"""A datagram takes effect at most once, and only at the node instance that it was addressed to."""

import random
from itertools import count

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.rules import Create, Delete
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId, Peer
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.receiving.filter import (
    COOKIE_RATE,
    FOR_ANOTHER,
    MAX_ALIAS_REPLIES,
    MAX_UNKNOWN_SENDERS,
    START_LINGER,
    UNPROVED,
    DatagramFilter,
)
from gossipgroups.protocol.receiving.host_limits import (
    FLOOD,
    GLOBAL_RATE,
    HOST_RATE,
    MAX_TRACKED_HOSTS,
    HostLimits,
)
from gossipgroups.protocol.receiving.pending_pings import PendingPings
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.moves import Moves
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.wire.codec import pack_payload, pack_section
from gossipgroups.protocol.wire.cookies import COOKIE_SECONDS, Cookies
from gossipgroups.protocol.wire.header import Header, Message
from gossipgroups.protocol.wire.messages import (
    NO_COOKIE,
    ROOT,
    Ack,
    AckRequest,
    Acks,
    AskGone,
    Buckets,
    Cookie,
    Entry,
    Gone,
    Nack,
    NotMe,
    Ping,
    PingReq,
    Proof,
    Rumours,
    Section,
    Want,
)
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import TaggedSeal, make_seal
from gossipgroups.protocol.wire.window import WINDOW, Window
from sims.engine import Simulation, Watcher
from sims.engine.process import Process
from sims.engine.simulation import address_of
from tests.support.nodes import (
    CLUSTER,
    Wire,
    a_node,
    a_peer,
    an_address,
    an_id,
    meet,
    opened,
    sealed,
    sealed_as,
)

ME = an_id(0)


# The replay window.


@given(st.lists(st.integers(0, 3 * WINDOW), max_size=60))
def test_window_accepts_each_fresh_number_exactly_once(numbers: list[int]) -> None:
    window, seen, highest = Window(), set[int](), 0
    for number in numbers:
        fresh = number not in seen and number > 0 and highest - number < WINDOW
        assert window.accept(number) == fresh
        if fresh:
            seen.add(number)
            highest = max(highest, number)


def test_window_rejects_numbers_that_are_too_old() -> None:
    window = Window()
    assert window.accept(1)
    assert window.accept(WINDOW + 1)
    assert not window.accept(1)
    assert window.accept(2)
    assert window.accept(2**48 - 1)
    assert not window.accept(WINDOW)


@given(st.integers(1, 2**48 - 1), st.integers(0, 2 * WINDOW))
def test_window_rejects_numbers_below_its_start(first: int, below: int) -> None:
    window = Window()
    window.begin_at(first)
    assert not window.accept(max(0, first - 1 - below))
    assert window.accept(first)
    assert not window.accept(first)
    assert window.accept(first + 1)


# Cookies.


def test_cookie_is_bound_to_node_address_and_time() -> None:
    cookies = Cookies(random.Random(1))
    cookie = cookies.make(a_peer(1), 10.0)
    assert cookies.is_valid(a_peer(1), cookie, 10.0)
    assert cookies.is_valid(a_peer(1), cookie, 10.0 + COOKIE_SECONDS)
    assert not cookies.is_valid(a_peer(1), cookie, 10.0 + 2 * COOKIE_SECONDS)
    assert not cookies.is_valid(Peer(an_id(1), an_address(2)), cookie, 10.0)
    assert not cookies.is_valid(Peer(an_id(2), an_address(1)), cookie, 10.0)
    assert not cookies.is_valid(a_peer(1), NO_COOKIE, 10.0)
    assert not Cookies(random.Random(2)).is_valid(a_peer(1), cookie, 10.0)


# The filter in isolation.


class Rig:
    """The datagram filter of node 0, which has the registers of nodes 1 and 2."""

    def __init__(self, *, sealed: bool = True) -> None:
        self.replica = Replica()
        for number in range(3):
            self.replica.merge(a_node(number))
        self.outbox = Outbox(ME, TaggedSeal(CLUSTER))
        self.awaited: set[int] = set()
        self.meets_seed = False
        self.ping_target: Address | None = None
        """The destination of the awaited pings, if it is not the advertised address."""
        self.old_address_probes: list[NodeId] = []
        self.moves = Moves(lambda node_id, purpose, now: self.old_address_probes.append(node_id))
        self.filter = DatagramFilter(
            ME, self.replica, self.outbox, random.Random(1), self, self.moves, sealed=sealed
        )
        self.numbers = dict.fromkeys(range(MAX_UNKNOWN_SENDERS + 10), 0)

    def is_answer(self, message: Message) -> bool:
        return any(
            isinstance(section, Ack | Cookie) and section.number in self.awaited
            for section in message.sections
        )

    def pinged_at(self, message: Message) -> Address | None:
        register = self.replica.nodes.get(message.sender)
        at = self.ping_target or (None if register is None else register.address)
        return at if self.is_answer(message) else None

    def is_meeting(self, sender) -> bool:
        return self.meets_seed

    def answers_seed_ping(self, message: Message) -> bool:
        return self.meets_seed and self.is_answer(message)

    def ping_again(self, number: int, now: float) -> bytes:
        return pack_section(Ping(number, 0, 0))

    def challenged(self) -> list[Peer]:
        """Return the peers that were sent a cookie since the last call."""
        return [
            Peer(opened(datagram).receiver, address)
            for datagram, address in self.outbox.drain(lambda room: [], lambda peer: b"")
            for section in opened(datagram).sections
            if isinstance(section, Cookie)
        ]

    def deliver(
        self,
        sender: int,
        *sections: Section,
        number: int | None = None,
        to: NodeId = ME,
        source: Address | None = None,
        now: float = 0.0,
        new_address: Address | None = None,
        size: int = 1000,
    ) -> str | None:
        """Pass a datagram to the filter, and return the drop reason or `None`."""
        if number is None:
            self.numbers[sender] += 1
            number = self.numbers[sender]
        message = Message(an_id(sender), to, number, list(sections))
        try:
            self.filter.check_replay(Header(*message[:3]))
            self.filter.accept(message, source or an_address(sender), size, now, new_address)
        except BadPacket as error:
            return error.reason
        return None


def test_sequence_numbers_are_accepted_once_per_sender() -> None:
    rig = Rig()
    assert rig.deliver(1, number=5) is None
    assert rig.deliver(1, number=5) == "replayed"
    assert rig.deliver(2, number=5) is None
    assert rig.deliver(1, number=4) is None
    assert rig.deliver(1, number=4) == "replayed"


def test_misdirected_datagram_from_unknown_sender_is_rejected() -> None:
    rig = Rig()
    assert rig.deliver(7, to=an_id(2)) == FOR_ANOTHER
    assert len(rig.filter) == 0


def test_new_source_requires_cookie_sent_to_advertised_address() -> None:
    rig = Rig()
    assert rig.deliver(1, source=an_address(50), now=0.0) == "elsewhere"
    assert rig.challenged() == [a_peer(1)], "the challenge must go to the advertised address"
    assert len(rig.filter) == 0, "a rejected datagram must not create a replay window"
    assert rig.deliver(1, source=an_address(1), now=1.0) is None
    assert rig.deliver(1, source=an_address(50), now=1.0) == "elsewhere"
    assert rig.challenged() == [a_peer(1)]
    assert rig.deliver(1, source=an_address(50), now=1.5) == "elsewhere"
    assert rig.challenged() == [], "at most one challenge per second"
    assert rig.deliver(1, source=an_address(1), now=2.0) is None
    elsewhere = rig.filter._cookies.make(Peer(an_id(1), an_address(50)), 2.0)
    assert rig.deliver(1, Proof(elsewhere), source=an_address(50), now=2.0) == "elsewhere"
    rig.awaited, rig.ping_target = {5}, an_address(50)
    assert rig.deliver(1, Ack(5, 0), source=an_address(50), now=2.0) == "elsewhere"
    cookie = rig.filter._cookies.make(a_peer(1), 2.0)
    assert rig.deliver(1, Proof(cookie), source=an_address(50), now=2.0) is None
    assert rig.deliver(1, source=an_address(50), now=1e6) is None
    assert rig.deliver(1, source=an_address(51), now=1e6) == "elsewhere"
    assert rig.deliver(1, source=an_address(1), now=1e6) is None


def test_cookie_from_unvalidated_source_is_echoed_to_advertised_address() -> None:
    rig = Rig()
    assert rig.deliver(1, Cookie(0, b"12345678"), source=an_address(50)) == "elsewhere"
    ((datagram, address),) = rig.outbox.drain(lambda room: [], lambda peer: b"")
    assert address == an_address(1)
    assert opened(datagram).sections == [Proof(b"12345678")]


def test_move_requires_validated_new_address_and_vacated_old_one() -> None:
    rig = Rig()
    new = an_address(50)
    assert rig.deliver(1) is None
    assert rig.deliver(1, source=new, new_address=new) == "elsewhere"
    assert rig.challenged() == [Peer(an_id(1), new)], "the new address must be challenged"
    assert rig.old_address_probes == []
    proof = Proof(rig.filter._cookies.make(Peer(an_id(1), new), 0.0))
    assert rig.deliver(1, proof, source=new, new_address=new) == "elsewhere"
    assert rig.old_address_probes == [an_id(1)]
    rig.moves.answered(an_id(1), is_there=True)
    assert rig.deliver(1, proof, source=new, new_address=new) == "elsewhere", (
        "a clone has moved, not the node"
    )
    assert rig.old_address_probes == [an_id(1)] * 2
    rig.moves.answered(an_id(1), is_there=False)
    assert rig.deliver(1, proof, source=new, new_address=new) is None
    assert rig.deliver(1, source=new, now=1.0) == "elsewhere", "the new register has not been merged"


def test_unknown_seed_may_reply_from_another_address() -> None:
    rig = Rig()
    assert rig.deliver(7, source=an_address(50)) is None
    assert rig.deliver(7, source=an_address(51)) == "elsewhere"
    assert rig.challenged() == [Peer(an_id(7), an_address(51))], (
        "the new source may be the advertised address"
    )
    rig.awaited = {5}
    assert rig.deliver(7, Ack(5, 0), source=an_address(51)) is None


def test_misdirected_datagram_advances_replay_window_but_keeps_sender_address() -> None:
    rig = Rig()
    cookie = Proof(rig.filter._cookies.make(a_peer(1), 0.0))
    assert rig.deliver(1, cookie, source=an_address(50)) is None
    assert rig.deliver(1, number=9, to=an_id(2)) is None, "a NotMe reply is allowed"
    assert rig.deliver(1, number=9, to=an_id(2)) == "replayed"
    assert rig.deliver(1, number=9) == "replayed"
    assert rig.deliver(1, number=10, source=an_address(50)) is None, "the source address must stay valid"
    assert rig.deliver(2, number=4, to=an_id(1)) is None, "the sender is a known node"
    assert rig.deliver(2, number=4) == "replayed"
    assert rig.deliver(7, to=an_id(1)) == FOR_ANOTHER
    rig.filter.forget(an_id(2))
    assert rig.deliver(2, number=5, to=an_id(1)) == FOR_ANOTHER, "an evicted sender must prove freshness"


def test_wildcard_ping_from_known_sender_gets_one_reply() -> None:
    rig = Rig()
    assert rig.deliver(1) is None
    assert rig.deliver(1, Ping(3, 0, 0), number=5, to=WILDCARD_ID) is None
    assert rig.challenged() == [a_peer(1)]
    with pytest.raises(BadPacket, match="replayed"):
        rig.filter.check_replay(Header(an_id(1), WILDCARD_ID, 5))


def test_cookie_replies_are_limited_by_size_and_rate() -> None:
    rig = Rig()
    message = Message(an_id(9), WILDCARD_ID, 1, [Ping(2**31, 0, 0)])
    rig.filter.accept(message, an_address(9), 48, 0.0)
    assert rig.challenged() == []
    for _ in range(int(COOKIE_RATE) + 5):
        rig.filter.accept(message, an_address(9), 49, 0.0)
    assert len(rig.challenged()) == COOKIE_RATE
    rig.filter.accept(message, an_address(9), 49, 0.01)
    assert rig.challenged() == [a_peer(9)]


def test_new_senders_must_prove_freshness_after_an_eviction() -> None:
    rig = Rig()
    assert rig.deliver(1, number=7) is None
    rig.filter.forget(an_id(2))
    assert rig.deliver(1, number=8) is None, "node 2 was not known"
    before = rig.filter._cookies.make(a_peer(1), 5.0)
    rig.filter.forget(an_id(1))
    assert rig.deliver(1, Ping(3, 0, 0), number=8) == "replayed"
    assert rig.deliver(1, Ping(3, 0, 0), number=9) == UNPROVED
    assert rig.deliver(1, Proof(before), number=9, now=5.0) == UNPROVED, "an old cookie may be a replay"
    cookie = rig.filter._cookies.make(a_peer(1), 5.0)
    assert rig.deliver(1, Proof(bytes(8)), number=9, now=5.0) == UNPROVED
    assert rig.deliver(2, Proof(cookie), now=5.0) == UNPROVED
    assert rig.deliver(1, Proof(cookie), number=9, now=5.0 + 2 * COOKIE_SECONDS) == UNPROVED
    assert rig.deliver(1, Proof(cookie), number=10, now=5.0) is None
    assert rig.deliver(1, number=10, now=5.0) == "replayed"
    assert rig.deliver(1, number=9, now=5.0) == "replayed", "a lower number may be a replay"
    assert rig.deliver(1, number=11, now=5.0) is None
    rig.awaited = {77}
    assert rig.deliver(2, Ack(76, 0)) == UNPROVED
    assert rig.deliver(2, Ack(77, 0)) is None


def test_starting_node_accepts_its_seed_at_the_alias_that_replied_but_not_a_clone() -> None:
    rig, alias = Rig(), an_address(50)
    rig.meets_seed, rig.awaited, rig.ping_target = True, {7}, alias
    assert rig.deliver(1, Ack(7, 0), source=alias) is None
    assert rig.deliver(1, source=alias, now=60.0) is None
    assert rig.deliver(1, source=an_address(77), now=60.0) == "elsewhere"
    rig.meets_seed = False
    assert rig.deliver(1, source=alias, now=60.0) == "elsewhere"


def test_seed_may_offer_a_repair_at_its_alias_just_after_the_start() -> None:
    rig, alias = Rig(), an_address(50)
    rig.meets_seed, rig.awaited, rig.ping_target = True, {7}, alias
    assert rig.deliver(1, Ack(7, 0), source=alias) is None
    rig.meets_seed = False
    offer = Buckets(*[0] * len(Buckets._fields))
    assert rig.deliver(1, offer, source=alias, now=1.0) is None
    assert rig.deliver(1, offer, source=alias, now=60.0) == "elsewhere"


def test_running_node_may_repair_through_the_proxy_at_which_it_greeted_a_new_seed():
    rig, proxy = Rig(), an_address(50)
    proof = Proof(rig.filter._cookies.make(Peer(an_id(3), proxy), 0.0))
    offer = Buckets(*[0] * len(Buckets._fields))
    assert rig.deliver(3, proof, source=proxy) is None
    rig.replica.merge(a_node(3))
    assert rig.deliver(3, offer, source=proxy, now=1.0) is None
    assert rig.deliver(3, source=proxy, now=1.0) == "elsewhere", "only repairs and replies are tolerated"
    assert rig.deliver(3, offer, source=an_address(77), now=1.0) == "elsewhere"
    assert rig.deliver(3, offer, source=proxy, now=60.0) == "elsewhere"


@pytest.mark.parametrize(("pause", "reason"), [(1.0, None), (60.0, "elsewhere")])
def test_direct_path_of_a_start_neither_closes_nor_reopens_the_other(pause, reason):
    rig, alias = Rig(), an_address(50)
    offer = Buckets(*[0] * len(Buckets._fields))
    for source, now in (alias, 0.0), (an_address(3), pause):
        proof = Proof(rig.filter._cookies.make(Peer(an_id(3), source), now))
        assert rig.deliver(3, proof, offer, source=source, now=now) is None
    rig.replica.merge(a_node(3))
    assert rig.deliver(3, offer, source=alias, now=pause) == reason


@pytest.mark.parametrize(
    ("status", "reason"),
    [(Status.ALIVE, None), (Status.LEFT, None), (Status.SUSPECT, "elsewhere"), (Status.DEAD, "elsewhere")],
)
@pytest.mark.parametrize("requests_state", [True, False], ids=["request", "repair"])
def test_second_path_of_a_start_is_closed_to_a_suspected_or_dead_sender(requests_state, status, reason):
    """A node that stops during its start still greets its seeds, to tell them that it has left."""
    rig, proxy = Rig(), an_address(50)
    proof = Proof(rig.filter._cookies.make(Peer(an_id(1), proxy), 0.0))
    buckets = Buckets(*[0] * len(Buckets._fields))
    assert rig.deliver(1, proof, buckets, source=proxy) is None
    rig.replica.merge(a_node(1, 0, status))
    sections = (proof, buckets) if requests_state else (buckets,)
    assert rig.deliver(1, *sections, source=proxy, now=1.0) == reason
    assert rig.challenged() == ([a_peer(1)] if reason else [])


def test_starting_node_accepts_a_suspected_seed_at_its_alias():
    """The suspicion may be part of the state that the seed is sending."""
    rig, alias = Rig(), an_address(50)
    rig.meets_seed, rig.awaited, rig.ping_target = True, {7}, alias
    rig.replica.merge(a_node(1, 0, Status.SUSPECT))
    assert rig.deliver(1, Ack(7, 0), source=alias) is None
    assert rig.deliver(1, source=alias) is None


def test_greeting_that_gossip_has_overtaken_is_challenged_but_not_taken_for_a_clone() -> None:
    rig, proxy = Rig(), an_address(50)
    proof = Proof(rig.filter._cookies.make(Peer(an_id(1), proxy), 0.0))
    register = Rumours([rig.replica.nodes[an_id(1)].packed])
    assert rig.deliver(1, proof, register, source=proxy) == UNPROVED
    ((_, address),) = rig.outbox.drain(lambda room: [], lambda peer: b"")
    assert address == an_address(1), "only the advertised address gets a reply"
    assert rig.deliver(1, proof, register, source=proxy, now=2.0) == "elsewhere", "a clone keeps greeting"
    for part in proof, register:
        assert Rig().deliver(1, part, source=proxy) == "elsewhere"


def test_clone_of_expired_node_cannot_reuse_its_sequence_numbers() -> None:
    rig = Rig()
    assert rig.deliver(1, number=90) is None
    assert rig.deliver(1, number=100) is None
    rig.replica.drop(rig.replica.nodes[an_id(1)])
    rig.filter.forget(an_id(1))
    there = Peer(an_id(1), an_address(50))
    proof = Proof(rig.filter._cookies.make(there, 5.0))
    assert rig.deliver(1, proof, number=20, source=there.address, now=5.0) == "replayed"
    assert rig.deliver(1, number=100, now=5.0) == "replayed"
    assert rig.deliver(1, proof, number=101, source=there.address, now=5.0) is None, (
        "a higher number is fresh"
    )
    assert rig.deliver(1, number=100, source=there.address, now=5.0) == "replayed"
    assert rig.deliver(1, number=102, source=there.address, now=5.0) is None


@pytest.mark.parametrize("sealed", [True, False], ids=["with keys", "without keys"])
def test_replay_from_evicted_sender_is_rejected(sealed: bool) -> None:
    rig = Rig(sealed=sealed)
    rig.deliver(1)
    rig.filter.forget(an_id(1))

    def prove(sender: int, number: int) -> str | None:
        return rig.deliver(sender, Proof(rig.filter._cookies.make(a_peer(sender), 5.0)), number=number)

    cookie = Proof(rig.filter._cookies.make(a_peer(3), 0.0))
    assert rig.deliver(3, cookie, number=5) is None
    for sender in range(4, 4 + MAX_UNKNOWN_SENDERS):
        assert prove(sender, 1) is None
    assert len(rig.filter) == MAX_UNKNOWN_SENDERS
    assert rig.deliver(3, cookie, number=5) == "replayed"
    assert rig.deliver(3, cookie, number=6) == (UNPROVED if sealed else None), (
        "forged ids must not expire cookies"
    )
    for sender in range(2000, 2000 + 3 * MAX_UNKNOWN_SENDERS):
        assert prove(sender, 1) is None
    assert len(rig.filter._dropped_numbers) == MAX_UNKNOWN_SENDERS


def test_sequence_number_zero_is_rejected() -> None:
    rig = Rig()
    assert rig.deliver(1, number=0) == "replayed"
    assert rig.deliver(7, number=0) == "replayed"
    assert len(rig.filter) == 0
    assert rig.deliver(1, number=1) is None
    rig.filter.forget(an_id(1))
    assert rig.deliver(7, Proof(rig.filter._cookies.make(a_peer(7), 0.0)), number=0) == "replayed"


def rig_that_has_forgotten_a_sender():
    rig = Rig()
    rig.deliver(2)
    rig.filter.forget(an_id(2))
    return rig


def test_new_sender_with_a_register_is_challenged_whatever_the_size_of_its_datagram():
    for size in range(1, 100):
        rig = rig_that_has_forgotten_a_sender()
        assert rig.deliver(1, size=size) == UNPROVED
        assert rig.challenged() == [a_peer(1)]


def test_short_datagrams_cause_one_challenge_per_second_and_none_to_their_source():
    rig = rig_that_has_forgotten_a_sender()
    for now, challenged in ((0.0, [a_peer(1)]), (0.9, []), (1.0, [a_peer(1)])):
        for registered_or_unknown in (1, 5):
            assert rig.deliver(registered_or_unknown, source=an_address(9), size=30, now=now) == UNPROVED
        assert rig.challenged() == challenged


def test_unknown_sender_must_prove_freshness_without_encryption() -> None:
    rig = Rig(sealed=False)
    assert rig.deliver(1) is None
    assert rig.deliver(5) == UNPROVED
    assert rig.deliver(5, Proof(rig.filter._cookies.make(a_peer(5), 0.0))) is None
    assert rig.deliver(5) is None


def test_cookie_does_not_trigger_a_cookie_reply() -> None:
    rig = Rig(sealed=False)
    assert rig.deliver(8, Cookie(0, bytes(8))) == "unproved"
    assert rig.challenged() == []
    assert rig.deliver(8, Nack(1)) == "unproved"
    assert rig.deliver(8, Ping(5, 0, 0), Cookie(0, bytes(8))) == "unproved"
    assert len(rig.challenged()) == 2


def test_challenges_to_advertised_address_are_rate_limited() -> None:
    rig = Rig(sealed=False)
    for now in (0.0, 0.5, 0.9, 1.1):
        for _ in range(3):
            assert rig.deliver(1, Nack(1), source=an_address(9), now=now) == "elsewhere"
    assert rig.challenged() == [a_node(1).peer] * 2


def test_ack_validates_a_new_source_address() -> None:
    rig = Rig()
    away = an_address(9)
    assert rig.deliver(1, Ack(5, 0), source=away) == "elsewhere"
    rig.awaited.add(5)
    assert rig.deliver(1, Ack(5, 0), source=away) is None
    rig.awaited.clear()
    assert rig.deliver(1, Nack(1), source=away) is None, "the new source must be remembered"


class NatWire(Wire):
    """A network in which some nodes' source addresses differ from their advertised addresses."""

    def __init__(self) -> None:
        super().__init__(0)
        self.sends_from: dict[Address, Address] = {}

    def _push(self, at: float, node: Node, datagram: bytes | None, address: Address) -> None:
        super()._push(at, node, datagram, self.sends_from.get(address, address))


def test_node_behind_nat_and_joiner_validate_each_other() -> None:
    wire = NatWire()
    seed = wire.add()
    one = wire.add(seeds=[seed])
    wire.run(5)
    wire.sends_from = {one.state.own.address: an_address(900)}
    wire.run(20)
    for node in wire.nodes:
        node._filter._has_dropped = True
    other = wire.add(seeds=[seed])
    wire.run(60)
    wire.crash(seed)
    wire.run(30)
    assert [len(node.state.live) for node in (one, other)] == [2, 2]


def test_unknown_peers_do_not_exchange_cookies_forever() -> None:
    wire = Wire(0)
    one, other = wire.add(), wire.add()
    wire.run(1)
    before = one.stats.sent + other.stats.sent
    forged = sealed_as(
        Header(one.node_id, other.node_id, 1 << 20), *[Nack(number) for number in range(7, 13)]
    )
    other.receive(forged, one.state.own.address, wire.now)
    wire.turn(other)
    wire.run(1)
    assert one.stats.sent + other.stats.sent - before <= 2


def test_unknown_sender_table_evicts_oldest_entry() -> None:
    rig = Rig()
    assert rig.deliver(1) is None
    for sender in range(3, 3 + MAX_UNKNOWN_SENDERS):
        assert rig.deliver(sender) is None
    assert len(rig.filter) == MAX_UNKNOWN_SENDERS + 1
    assert rig.deliver(MAX_UNKNOWN_SENDERS + 5) is None
    assert len(rig.filter) == MAX_UNKNOWN_SENDERS + 1
    assert rig.deliver(3) == UNPROVED
    assert rig.deliver(1) is None, "known senders must not be evicted"
    assert rig.deliver(4) is None


@pytest.mark.parametrize("receiver", [ME, an_id(2)], ids=["for this node", "for another"])
def test_accept_rejects_a_replay_without_the_earlier_check(receiver):
    rig, message = Rig(), Message(an_id(1), receiver, 5, [])
    rig.filter.accept(message, an_address(1), 1000, 0.0)
    with pytest.raises(BadPacket, match="replayed"):
        rig.filter.accept(message, an_address(1), 1000, 0.0)


def test_validation_of_an_untracked_sender_is_not_remembered():
    rig = Rig()
    rig.filter.set_validated(a_peer(1))
    assert len(rig.filter) == 0
    assert rig.deliver(1) is None
    assert not rig.filter.is_validated(a_peer(1))


def test_unsolicited_cookies_of_a_sender_are_echoed_once_per_second():
    rig, echoes = Rig(), []
    for now in (0.0, 0.5, 1.0):
        assert rig.deliver(1, Cookie(0, b"12345678"), source=an_address(50), now=now) == "elsewhere"
        echoes.append(len(rig.outbox.drain(lambda room: [], lambda peer: b"")))
    assert echoes == [1, 0, 1]


def test_only_the_latest_challenges_are_remembered(monkeypatch):
    monkeypatch.setattr("gossipgroups.protocol.receiving.filter.MAX_UNKNOWN_SENDERS", 2)
    rig = Rig()
    rig.replica.merge(a_node(3))
    for sender in (1, 2, 3):
        rig.deliver(sender, source=an_address(50))
    assert len(rig.challenged()) == 3
    for sender in (3, 2, 1):
        rig.deliver(sender, source=an_address(50))
    assert rig.challenged() == [a_peer(1)]


@pytest.mark.parametrize(("delay", "reason"), [(1.0, None), (START_LINGER, "elsewhere")])
def test_gossip_on_the_direct_path_may_overtake_the_register_of_a_starting_node(delay, reason):
    rig, proxy = Rig(), an_address(50)
    proof = Proof(rig.filter._cookies.make(Peer(an_id(7), proxy), 0.0))
    assert rig.deliver(7, proof, source=proxy) is None
    assert rig.deliver(7, Rumours([a_node(1).packed]), now=delay) == reason


# The filter within a node.


def a_lone_node(ring: KeyRing | None = None, number: int = 0) -> Node:
    return Node(
        name=f"n{number}",
        address=an_address(number),
        seal=make_seal(CLUSTER, ring, random.Random(number).randbytes),
        config=Config.lan(),
        random=random.Random(number),
        now=0.0,
    )


def replies_to(node: Node, datagram: bytes, source: Address = an_address(9), now: float = 1.0) -> list[bytes]:  # noqa: B008
    node.receive(datagram, source, now)
    node.tick(now)
    return [sent for sent, address in node.datagrams(now) if address == source]


REQUESTS: list[list[Section]] = [
    [Ping(1, 2**63, 0)],
    [Proof(NO_COOKIE), Ping(1, 2**63, 0)],
    [Buckets(2**64 - 1, bytes(range(1, 65)) * 8), Ping(2**32 - 1, 1, 0)],
    [Buckets(0, b"")],
    [Want(bytes(16))],
    [Rumours([a_node(9).packed]), Buckets(0, b""), Ping(1, 2**63, 0)],
    [Ping(number, 0, 0) for number in range(24)],
]


@pytest.mark.parametrize("to_anybody", [True, False], ids=["to anybody", "to the node"])
@pytest.mark.parametrize("sections", REQUESTS, ids=[f"request {n}" for n in range(len(REQUESTS))])
def test_no_amplification_before_address_validation_without_encryption(
    sections: list[Section], to_anybody: bool
) -> None:
    node = a_lone_node()
    for number in range(300):
        node._merge(a_node(number + 20), 0.0)
    node.tick(0.5)
    node.datagrams(0.5)
    sent = 0
    for number in range(1, 5):
        datagram = sealed_as(Header(an_id(9), WILDCARD_ID if to_anybody else node.node_id, number), *sections)
        sent += len(datagram)
        replies = replies_to(node, datagram)
        assert sum(map(len, replies)) <= len(datagram)
    if to_anybody:
        assert an_id(9) not in node.state.replica.nodes
        assert all(type(section) is Cookie for datagram in replies for section in opened(datagram).sections)


def _populate(node: Node, count: int = 300) -> None:
    """Give a node many live peers, and a departed peer with number 9."""
    for number in range(20, 20 + count):
        node._merge(a_node(number), 0.0)
    node._merge(a_node(9, 0, Status.LEFT), 0.0)
    for now in (0.5, 1.0):
        node.tick(now)
        node.datagrams(now)


def test_departed_node_with_unvalidated_address_causes_no_delayed_amplification() -> None:
    node = a_lone_node()
    _populate(node)
    assert ROOT in node._convergence.open
    datagram = sealed(9, node.node_id, AckRequest(0, []))
    replies = replies_to(node, datagram)
    node._convergence.open.clear()  # the root scope converges
    for now in (2.0, 3.0, 4.0):
        node.tick(now)
        replies += [sent for sent, address in node.datagrams(now) if address == an_address(9)]
    assert sum(map(len, replies)) <= len(datagram)


def test_ping_req_from_dead_node_requires_validated_address() -> None:
    node = a_lone_node()
    for register in (a_node(9, 0, Status.DEAD), a_node(20)):
        node._merge(register, 0.0)
    datagram = sealed(9, node.node_id, PingReq(1, an_id(20)))
    assert node.receive(datagram, an_address(9), 1.0) is None
    assert not node._prober.relays
    meet(node, 9, 1.0)
    node.receive(sealed(9, node.node_id, PingReq(1, an_id(20))), an_address(9), 1.0)
    assert node._prober.relays


def test_departed_node_with_validated_address_is_notified_of_convergence() -> None:
    node = a_lone_node()
    _populate(node)
    meet(node, 9, 1.0)
    assert replies_to(node, sealed(9, node.node_id, AckRequest(0, []))) == []
    node._convergence.open.clear()
    node.tick(2.0)
    (confirmation,) = [sent for sent, address in node.datagrams(2.0) if address == an_address(9)]
    assert [type(section) for section in opened(confirmation).sections] == [Acks]


@pytest.mark.parametrize("proved", [False, True])
def test_convergence_reply_to_unvalidated_address_is_size_limited(proved: bool) -> None:
    node = a_lone_node()
    _populate(node)
    if proved:
        meet(node, 25, 1.0)
    entry = Entry(ROOT, 0, node._convergence[ROOT].digest, b"")
    datagram = sealed(25, node.node_id, AckRequest(node.state.live.digest, [entry] * 30))
    entries = [
        reply_entry
        for answer in replies_to(node, datagram, an_address(25))
        for section in opened(answer).sections
        if isinstance(section, Acks)
        for reply_entry in section.entries
    ]
    assert len(entries) == 1, "expected one entry per scope"
    one = sealed(25, node.node_id, AckRequest(node.state.live.digest, [entry]))
    replies = replies_to(node, one, an_address(25))
    assert (sum(map(len, replies)) > len(one)) == proved


def test_echoed_cookie_lifts_the_reply_size_limit() -> None:
    node = a_lone_node()
    for number in range(100):
        node._merge(a_node(number + 20), 0.0)
    request: list[Section] = [Buckets(2**63, bytes(8)), Ping(2**31, 2**63, 0)]
    (first,) = replies_to(node, sealed(9, node.node_id, *request))
    assert [type(section) for section in opened(first).sections] == [Cookie]
    (challenge,) = replies_to(node, sealed(9, WILDCARD_ID, Proof(NO_COOKIE), Ping(6, 1, 0)))
    (section,) = opened(challenge).sections
    assert isinstance(section, Cookie)
    answers = replies_to(node, sealed(9, node.node_id, Proof(section.cookie), *request))
    assert sum(map(len, answers)) > 2000


def test_wildcard_ping_changes_no_state() -> None:
    node = a_lone_node()
    node.datagrams(0.0)
    before = (node.state.replica.digest, len(node._filter), node.next_deadline())
    for number in range(1, 100):
        replies_to(
            node, sealed_as(Header(an_id(9), WILDCARD_ID, number), Rumours([a_node(9).packed]), Ping(1, 0, 0))
        )
    assert (node.state.replica.digest, len(node._filter), node.next_deadline()) == before


def test_probe_is_retried_after_cookie_challenge_without_suspicion() -> None:
    """A probe succeeds even if its target has evicted the sender and demands a cookie."""
    wire = Wire(3)
    wire.run(5)
    challenger, *others = wire.nodes
    for other in others:
        challenger._filter.forget(other.node_id)
    wire.run(20)
    assert not any(node.state.live.suspects for node in wire.nodes)
    assert not any(node.stats.refutations for node in wire.nodes)
    assert all(
        node._filter.is_validated(other.state.own.peer)
        for node in wire.nodes
        for other in wire.nodes
        if node is not other
    )


def test_datagram_from_the_wildcard_id_is_dropped():
    node = a_lone_node()
    datagram = sealed_as(Header(WILDCARD_ID, node.node_id, 1), Ping(1, 0, 0))
    assert node.receive(datagram, an_address(9), 0.0) == "sender"


@pytest.mark.parametrize(("offset", "is_answer"), [(0, True), (1, False)])
def test_not_me_is_an_answer_only_with_the_number_of_a_pending_ping(offset, is_answer):
    node = a_lone_node()
    node._merge(a_node(1), 0.0)
    node._detector.probe(an_id(1), Purpose.ROUND, 0.0)
    (probe,) = node._prober.probes_of(an_id(1))
    reply = Message(an_id(9), node.node_id, 1, [NotMe(probe.number + offset, an_id(1))])
    assert PendingPings(node._prober, node._contacts, node.state.replica).is_answer(reply) is is_answer


@pytest.mark.parametrize("is_validated", [True, False])
def test_only_a_validated_address_is_told_of_departed_nodes(is_validated):
    node = a_lone_node()
    node._merge(a_node(9), 0.0)
    if is_validated:
        meet(node, 9)
    padding = Want(bytes(800))  # so that the size limit alone would allow the reply
    replies = replies_to(node, sealed(9, node.node_id, AskGone(), padding), now=0.0)
    assert any(Gone(0) in opened(reply).sections for reply in replies) is is_validated


class Recorder(Watcher):
    """Records all sent datagrams, and which of them were rejected on first delivery."""

    def __init__(self) -> None:
        self.sent_to: list[tuple[bytes, Address, Address]] = []
        self.refused: set[bytes] = set()

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: object) -> None:
        self.sent_to.append((datagram, process.address, target))

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        if reason is not None:
            self.refused.add(datagram)


@pytest.mark.long
@pytest.mark.parametrize("keys", [None, KeyRing([Key(bytes(range(32)))])], ids=["without keys", "with keys"])
def test_replayed_traffic_has_no_effect(keys: KeyRing | None) -> None:
    """Replay a cluster's entire traffic to every node, from both the original and a different address."""
    recorder = Recorder()
    simulation = Simulation(3, keys=keys, watchers=[recorder])
    processes = [simulation.start(address_of(at), seeds=[address_of(0)] if at else []) for at in range(4)]
    simulation.advance(10.0)
    simulation.submit(processes[0], Create("g"))
    simulation.advance(2.0)
    simulation.submit(processes[1], Delete("g"))
    simulation.crash(processes[3])
    simulation.advance(15.0)
    again = simulation.start(address_of(3), seeds=[address_of(0)])
    simulation.advance(10.0)
    simulation.stop(processes[2])
    simulation.advance(5.0)
    running = [processes[0], processes[1], again]
    now = simulation.now
    for process in running:
        node = process.node
        node.datagrams(node._clock.now)
        digest, events = node.state.replica.digest, node.state.events
        refused = node.stats.refused.copy()
        tried = 0
        for datagram, origin, _ in recorder.sent_to:
            for source in (origin, an_address(99)):
                to_anybody = node.read(datagram).receiver == WILDCARD_ID
                reason = node.receive(datagram, source, now)
                assert to_anybody or reason is not None or datagram in recorder.refused
                tried += reason not in (None, "own datagram")
        assert (node.state.replica.digest, node.state.events) == (digest, events)
        refused = node.stats.refused - refused
        assert sum(refused[why] for why in ("replayed", "elsewhere", "unproved", FOR_ANOTHER)) == tried > 500
        assert refused["replayed"] > 20
        assert refused[FOR_ANOTHER] > 20
    simulation.advance(10.0)
    assert not any(process.node.stats.refutations for process in running)


def test_replayed_acks_do_not_keep_a_dead_node_alive() -> None:
    wire = Wire(3)
    wire.run(5)
    victim = wire.nodes[2]
    wire.crash(victim)
    acks = [datagram for _, node, datagram, _ in wire.sent if node is victim]
    assert acks
    for _ in range(40):
        wire.run(0.5)
        for node in wire.nodes[:2]:
            for datagram in acks[-20:]:
                node.receive(datagram, victim.state.own.address, wire.now)
            wire.turn(node)
    for node in wire.nodes[:2]:
        assert not node.state.replica.nodes[victim.node_id].status.live


def test_clone_traffic_is_rejected_and_counted() -> None:
    """A clone of a running machine has the same node id but a different address."""
    wire = Wire(3)
    wire.run(5)
    node, original = wire.nodes[0], wire.nodes[1]
    clone = sealed_as(Header(original.node_id, node.node_id, 10**5), Nack(1))
    assert node.receive(clone, an_address(77), wire.now) == "elsewhere"
    wire.run(10)
    assert not any(peer.state.live.suspects or peer.stats.refutations for peer in wire.nodes)
    assert node.stats.refused == {"elsewhere": 1}


# Replies from a seed's alias.


class AliasRig:
    """A worker that has joined, and keeps pinging an alias of its seed. The test supplies the replies."""

    ALIAS = an_address(50)

    def __init__(self):
        self.wire = Wire(2)
        self.seed, self.worker = self.wire.nodes
        self.wire.run(1)
        self.worker.seek((self.ALIAS,), self.wire.now)
        self.wire.turn(self.worker)

    def next_reply(self, *, ahead):
        """Return a reply to the next ping, with a sequence number that is so far ahead of the seed's."""
        wire = self.wire

        def pings():
            return [datagram for _, _, datagram, target in wire.sent if target == self.ALIAS]

        assert wire.run_until(pings, within=60)
        ping = next(section for section in opened(pings()[-1]).sections if isinstance(section, Ping))
        wire.sent.clear()
        header = Header(self.seed.node_id, self.worker.node_id, self.seed._outbox._number + ahead)
        return sealed_as(header, Cookie(ping.number, bytes(8)))

    def receive(self, datagram, source=ALIAS):
        return self.worker.receive(datagram, source, self.wire.now)


@pytest.mark.parametrize("ahead", [1, WINDOW - 1, WINDOW, 10**6])
@pytest.mark.parametrize("source", [AliasRig.ALIAS, an_address(0)], ids=["alias", "advertised"])
def test_reply_from_an_alias_is_accepted_once_however_busy_the_seed_is(source, ahead):
    rig = AliasRig()
    reply = rig.next_reply(ahead=ahead)
    assert rig.receive(reply, source) is None
    assert rig.receive(reply, source) == "replayed"
    assert rig.receive(reply, an_address(0)) == "replayed"


@pytest.mark.parametrize("step", [WINDOW // 2, 10**6])
def test_clone_behind_an_alias_does_not_cut_off_its_original(step):
    """A clone's numbers can leave the original's behind at once, or in steps that each fit the window."""
    rig = AliasRig()
    for steps in range(1, 6):
        rig.receive(rig.next_reply(ahead=steps * step))
    rig.wire.run(5)
    assert rig.worker.stats.refused["replayed"] == 0
    assert rig.wire.agree()


class NewSeedRig(AliasRig):
    """The alias leads to a seed that the worker does not know. It has sent a cookie, and been greeted."""

    SEED = a_node(7)

    def __init__(self):
        super().__init__()
        self.numbers = count(1)
        assert self.wire.run_until(self.take_pings, within=60)
        self.deliver(Cookie(self.ping.number, b"a cookie"), source=self.ALIAS)
        assert self.take_pings()

    def take_sent(self, target):
        """Remove and return the sections that were sent to an address."""
        datagrams = [datagram for _, _, datagram, address in self.wire.sent if address == target]
        self.wire.sent[:] = [entry for entry in self.wire.sent if entry[3] != target]
        return [section for datagram in datagrams for section in opened(datagram).sections]

    def take_pings(self):
        pings = [section for section in self.take_sent(self.ALIAS) if isinstance(section, Ping)]
        if pings:
            self.ping = pings[-1]
        return pings

    def deliver(self, section, *, source):
        header = Header(self.SEED.node_id, self.worker.node_id, next(self.numbers))
        reason = self.receive(sealed_as(header, section), source)
        self.wire.turn(self.worker)
        return reason


def test_ack_from_a_new_seeds_alias_is_accepted_after_its_register_has_overtaken_it():
    rig = NewSeedRig()
    assert rig.deliver(Rumours([rig.SEED.packed]), source=rig.SEED.address) is None
    assert rig.SEED.node_id in rig.worker.state.live
    assert rig.deliver(Ack(rig.ping.number, 0), source=rig.ALIAS) is None


def test_only_the_meeting_with_a_seed_is_answered_through_its_alias():
    rig = NewSeedRig()
    rig.deliver(Ack(rig.ping.number, rig.worker.state.replica.digest), source=rig.ALIAS)
    rig.take_sent(rig.ALIAS)
    poll = AckRequest(1, [Entry("unknown group", 1, 1, bytes(1))])
    assert rig.deliver(poll, source=rig.SEED.address) is None
    assert rig.take_sent(rig.SEED.address)
    assert not rig.take_sent(rig.ALIAS)
    assert rig.deliver(Ping(5, 0, 0), source=rig.SEED.address) is None
    assert Ack in map(type, rig.take_sent(rig.ALIAS))


def test_only_the_latest_replies_from_aliases_are_remembered():
    rig, alias = Rig(), an_address(50)
    for number in range(1, MAX_ALIAS_REPLIES + 2):
        rig.filter.record_alias_reply(Message(an_id(1), ME, number, []), alias)
    assert [rig.deliver(1, number=number, source=alias) for number in (1, 2)] == ["elsewhere", "replayed"]


# Flood protection.


def test_flood_from_one_host_is_rate_limited() -> None:
    node = a_lone_node(KeyRing([Key(bytes(range(32)))]))
    spam = [node.receive(b"spam", Address("10.9.9.9", port), 0.0) for port in range(10_000)]
    assert spam.count("flood") == 10_000 - HOST_RATE
    assert node.receive(b"spam", an_address(8), 0.0) == "version"
    assert node.receive(b"spam", Address("10.9.9.9", 1), 0.001) == "version"
    assert node.stats.refused["flood"] == spam.count("flood")


def test_spoofed_flood_does_not_silence_a_live_node() -> None:
    wire = Wire(3)
    wire.run(3)
    node, other = wire.nodes[:2]
    for _ in range(3 * int(HOST_RATE)):
        assert node.receive(b"spam", other.state.own.address, wire.now) == "version"
    wire.run(10)
    assert not any(peer.state.live.suspects or peer.stats.refutations for peer in wire.nodes)


def test_unknown_hosts_share_a_global_limit_and_bounded_table() -> None:
    state = State(ME, 1000.0)
    state.merge(a_node(0), 0.0)
    state.merge(a_node(1), 0.0)
    limits = HostLimits(state)
    for number in range(int(GLOBAL_RATE)):
        limits.charge(Address(f"10.{number // 65536}.{number // 256 % 256}.{number % 256}", 1), 0.0)
    assert len(limits._hosts) == MAX_TRACKED_HOSTS
    with pytest.raises(BadPacket, match=FLOOD):
        limits.admit(Address("10.77.77.77", 1), 0.0)
    limits.admit(an_address(1), 0.0)
    limits.admit(Address("10.77.77.77", 1), 0.01)


def test_host_is_evicted_once_its_bucket_refills() -> None:
    limits = HostLimits(State(ME, 1000.0))
    for number in range(100):
        limits.charge(Address(f"10.0.0.{number}", 1), 0.0)
    flood = Address("10.9.9.9", 1)
    for _ in range(int(HOST_RATE)):
        limits.charge(flood, 1.5)
    for number in range(60):
        limits.charge(Address(f"10.0.1.{number}", 1), 2.0)
    assert len(limits._hosts) == 61
    assert flood.host in limits._hosts


def test_ipv6_hosts_are_limited_by_64_bit_prefix() -> None:
    limits = HostLimits(State(ME, 1000.0))
    for number in range(int(HOST_RATE)):
        limits.charge(Address(f"fd00::{number:x}", 1), 0.0)
    with pytest.raises(BadPacket, match=FLOOD):
        limits.admit(Address("fd00::ffff:1", 1), 0.0)
    limits.admit(Address("fd00:0:0:1::1", 1), 0.0)


def test_no_amplification_for_unknown_sender_with_encryption() -> None:
    """An attacker delivers captured datagrams from its own address before the originals arrive."""
    ring = KeyRing([Key(bytes(range(32)))])
    node = a_lone_node(ring)
    for number in range(300):
        node._merge(a_node(number + 20), 0.0)
    node.tick(0.5)
    node.datagrams(0.5)
    seal = make_seal(CLUSTER, ring, random.Random(2).randbytes)
    requests: list[list[Section]] = [[Ping(1, 1, 0)], [Buckets(2**63, bytes(8)), Ping(2, 1, 0)]]
    for number, sections in enumerate(requests, 1):
        header = Header(an_id(9), node.node_id, number).pack()
        datagram = seal.seal(header, pack_payload([pack_section(section) for section in sections]))
        replies = replies_to(node, datagram)
        assert node.stats.refused.total() == 0
        assert sum(map(len, replies)) <= len(datagram)
