"""At-most-once delivery, the reply cache, and the size of all tables."""

import random
from collections.abc import Sized
from math import inf

import pytest

from gossipgroups.protocol.messaging import answerer
from gossipgroups.protocol.messaging.answerer import ACK_DELAY, MAX_CACHED_REPLIES
from gossipgroups.protocol.wire.messages import (
    ANSWERED,
    BUSY,
    EXPIRED,
    MAX_MESSAGE,
    READY,
    SLOTS,
    SMALL_REPLY,
    WORKING,
    Answer,
    Ask,
)
from tests.protocol.messaging.support import Rig, an_ask
from tests.support.nodes import a_node, a_peer, a_record

REPLY = Answer(1, 0, ANSWERED, b"reply")


def serve(rig, sender, ask):
    """Deliver a new request and reply to it."""
    rig.receive(sender, ask)
    (request,) = rig.messenger.take_incoming()
    rig.messenger.reply(request, ANSWERED, b"reply")
    assert rig.step() == [(sender, Answer(ask.number, ask.slot, ANSWERED, b"reply"))]


def test_duplicate_gets_the_current_status_and_runs_no_handler():
    rig = Rig()
    assert rig.receive(1, an_ask(1)) == []
    (request,) = rig.messenger.take_incoming()
    assert (request.sender, request.group, request.topic, request.value) == ("n1", "g", "topic", b"value")
    assert rig.receive(1, an_ask(1)) == [Answer(1, 0, WORKING, b"")]
    rig.messenger.reply(request, ANSWERED, b"reply")
    assert rig.step() == [(1, REPLY)]
    assert rig.receive(1, an_ask(1)) == [REPLY]
    assert rig.messenger.take_incoming() == []
    assert rig.stats.answers == {"answered": 1}


def test_slow_request_is_acknowledged_once():
    rig = Rig()
    rig.receive(1, an_ask(1))
    rig.now = rig.messenger.deadline
    assert (rig.now, rig.step()) == (ACK_DELAY, [(1, Answer(1, 0, WORKING, b""))])
    assert rig.messenger.deadline == inf


def test_requests_are_served_in_any_order():
    rig = Rig()
    serve(rig, 1, an_ask(2, slot=1))
    serve(rig, 1, an_ask(1, slot=0))


@pytest.mark.parametrize(
    ("slot", "size", "is_withheld"),
    [
        (SLOTS - 1, SMALL_REPLY + 1, True),
        (SLOTS - 1, SMALL_REPLY, False),
        (3, MAX_MESSAGE // 4 + 1, True),
        (3, MAX_MESSAGE // 4, False),
        (0, MAX_MESSAGE, False),
    ],
    ids=["large", "small", "above its share", "its share", "first slot"],
)
def test_reply_that_is_too_large_for_its_slot_waits_to_be_fetched(slot, size, is_withheld):
    rig = Rig()
    rig.receive(1, an_ask(1, slot))
    (request,) = rig.messenger.take_incoming()
    rig.messenger.reply(request, ANSWERED, bytes(size))
    reply = Answer(1, slot, ANSWERED, bytes(size))
    unasked = Answer(1, slot, READY, size.to_bytes(2)) if is_withheld else reply
    assert rig.step() == [(1, unasked)]
    assert rig.receive(1, an_ask(1, slot)) == [unasked]
    assert rig.receive(1, Ask.fetch(1, slot)) == [reply]


def test_refusal_is_never_withheld():
    rig = Rig()
    rig.receive(1, an_ask(1, slot=1))
    (request,) = rig.messenger.take_incoming()
    rig.messenger.reply(request, BUSY, bytes(MAX_MESSAGE))
    assert rig.step() == [(1, Answer(1, 1, BUSY, bytes(MAX_MESSAGE)))]


def test_fetch_of_an_unknown_request_calls_no_handler():
    rig = Rig()
    assert rig.receive(1, Ask.fetch(1, 0)) == [Answer(1, 0, EXPIRED, b"")]
    assert rig.messenger.take_incoming() == []


def test_reply_that_cannot_be_fetched_any_more_is_sent_whole(monkeypatch):
    monkeypatch.setattr(answerer, "MAX_CACHED_REPLIES", 1)
    rig = Rig()
    rig.receive(1, an_ask(1, slot=1))
    rig.receive(1, an_ask(2, slot=2))
    evicted, _ = rig.messenger.take_incoming()
    rig.messenger.reply(evicted, ANSWERED, bytes(MAX_MESSAGE))
    assert rig.step() == [(1, Answer(1, 1, ANSWERED, bytes(MAX_MESSAGE)))]


def test_own_member_is_asked_without_the_network():
    rig = Rig(0)
    rig.state.merge(a_record("g", "me", 0), 0.0)
    call = rig.ask()
    assert rig.run(1.0) == []
    (request,) = rig.messenger.take_incoming()
    rig.messenger.reply(request, ANSWERED, b"reply")
    assert rig.run() == []
    assert call.values == {"me": b"reply"}


def test_at_most_once_across_death_and_return_of_the_sender():
    rig = Rig()
    serve(rig, 1, an_ask(1))
    rig.declare_dead(1)
    assert rig.receive(1, an_ask(1)) == rig.receive(1, an_ask(2, slot=1)) == []
    rig.state.merge(a_node(1, incarnation=1), 0.0)
    assert rig.receive(1, an_ask(1)) == [REPLY]
    assert rig.messenger.take_incoming() == []
    serve(rig, 1, an_ask(2, slot=1))


def test_at_most_once_across_expiry_of_the_senders_register():
    rig = Rig(2)
    serve(rig, 1, an_ask(1))
    rig.declare_dead(1)
    rig.expire(1)
    serve(rig, 2, an_ask(1))
    rig.join(1)
    assert rig.receive(1, an_ask(1)) == [REPLY]
    assert rig.messenger.take_incoming() == []


def test_at_most_once_across_reuse_of_the_slot():
    rig = Rig()
    serve(rig, 1, an_ask(1))
    serve(rig, 1, an_ask(2))
    assert rig.receive(1, an_ask(1)) == [Answer(1, 0, EXPIRED, b"")]
    assert rig.messenger.take_incoming() == []


def test_at_most_once_across_eviction_from_the_reply_cache():
    senders = MAX_CACHED_REPLIES // SLOTS
    rig = Rig(1 + senders)
    serve(rig, 1, an_ask(1))
    for sender in range(2, 2 + senders):
        assert rig.receive(1, an_ask(1)) == [REPLY]
        for slot in range(SLOTS):
            rig.messenger.receive(a_peer(sender), an_ask(1 + slot, slot))
        rig.step()
    assert len(rig.messenger.take_incoming()) == MAX_CACHED_REPLIES
    assert rig.receive(1, an_ask(1)) == [Answer(1, 0, EXPIRED, b"")]
    assert rig.messenger.take_incoming() == []


def test_departed_senders_never_displace_a_live_one(monkeypatch):
    monkeypatch.setattr(answerer, "MAX_DEPARTED_SENDERS", 4)
    rig = Rig()
    serve(rig, 1, an_ask(1))
    for sender in range(2, 20):
        rig.join(sender)
        serve(rig, sender, an_ask(1))
        rig.declare_dead(sender)
    assert rig.receive(1, an_ask(1)) == [REPLY]
    assert rig.messenger.take_incoming() == []


def table_sizes(messenger):
    """Return the size of every collection that is not empty, including any that is added later."""
    return {
        name: len(value)
        for owner in (messenger, messenger.asker, messenger.answerer)
        for name, value in vars(owner).items()
        if isinstance(value, Sized) and not isinstance(value, bytes) and value
    }


def test_tables_stay_bounded_under_churn_and_drain_when_idle(monkeypatch):
    monkeypatch.setattr(answerer, "MAX_CACHED_REPLIES", 32)
    monkeypatch.setattr(answerer, "MAX_DEPARTED_SENDERS", 16)
    peers, rounds = 8, 600
    rig, rng, peaks, finished = Rig(peers), random.Random(1), [], 0
    for oldest in range(1, 1 + rounds):
        rig.ask(timeout=rng.choice((0.01, 0.5, 3600.0)))
        rig.messenger.receive(a_peer(oldest + rng.randrange(peers)), an_ask(oldest, rng.randrange(SLOTS)))
        rig.run(0.2, answering=lambda number: number % 3 and rng.random() < 0.8)
        for request in rig.messenger.take_incoming():
            if rng.random() < 0.5:  # the other handlers hang
                rig.messenger.reply(request, ANSWERED)
        finished += len(rig.messenger.take_finished())
        peaks.append(sum(table_sizes(rig.messenger).values()))
        rig.declare_dead(oldest)
        rig.expire(oldest)
        rig.join(oldest + peers)
    assert max(peaks) < 32 + 16 + 10 * peers
    rig.run()
    assert finished + len(rig.messenger.take_finished()) == rounds
    sizes = table_sizes(rig.messenger)
    assert sizes.pop("_paths") <= peers
    assert sizes == {"_cache": 32, "_highest": 16 + len(rig.state.live)}
