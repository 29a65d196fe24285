"""How many requests and fetches are in flight to a node whose answers the test scripts."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.messaging.congestion import INITIAL_WINDOW
from gossipgroups.protocol.messaging.link import SHARED_SLOTS
from gossipgroups.protocol.wire.messages import ANSWERED, MAX_MESSAGE, READY, WORKING, Answer, Ask
from tests.protocol.messaging.support import MIN_TIMEOUT, Rig
from tests.support.nodes import a_peer

LARGE = bytes(1000)
FIRST_FLIGHT = INITIAL_WINDOW // len(LARGE)


def ask_many(rig, count=200, value=LARGE):
    """Start calls, and return the first flight of requests."""
    for _ in range(count):
        rig.ask(timeout=60, value=value)
    return [ask for _, ask in rig.step()]


def exchange(rig, flight, round_trip=0.04, status=ANSWERED, value=b""):
    """Answer a flight after a round trip, and return the next."""
    rig.now += round_trip
    for ask in flight:
        rig.messenger.receive(a_peer(1), Answer(ask.number, ask.slot, status, value))
    return [ask for _, ask in rig.step()]


def test_small_requests_leave_at_once():
    assert len(ask_many(Rig(), 50, b"value")) == 50


def test_window_doubles_until_it_meets_a_delay_and_then_grows_slowly():
    rig = Rig()
    flights = [ask_many(rig)]
    for round_trip in 0.04, 0.04, 0.1, 0.04, 0.04:
        flights.append(exchange(rig, flights[-1], round_trip))
    assert list(map(len, flights)) == [4, 8, 16, 8, 9, 10]


def test_window_starts_afresh_after_a_pause():
    rig = Rig()
    flight = ask_many(rig, 35)
    while flight:
        flight = exchange(rig, flight)
    rig.now += 1
    assert len(ask_many(rig)) == FIRST_FLIGHT


def test_unused_window_does_not_grow():
    rig = Rig()
    for _ in range(50):
        exchange(rig, ask_many(rig, 1))
    assert len(ask_many(rig)) == FIRST_FLIGHT


@given(st.integers(1, 20))
def test_recipients_share_the_first_flight(recipients):
    assert recipients <= len(ask_many(Rig(recipients), 10)) <= max(recipients, FIRST_FLIGHT)


def test_one_request_is_repeated_after_a_timeout_and_the_others_follow_its_answer():
    rig = Rig()
    lost = ask_many(rig, 20, b"value")
    repeated = exchange(rig, [], MIN_TIMEOUT)
    assert len(repeated) == 1
    repeated += exchange(rig, repeated)
    assert [ask.number for ask in repeated] == [ask.number for ask in lost]


def test_replies_are_fetched_in_a_slow_start_of_their_own_before_further_requests():
    rig = Rig()
    flight = ask_many(rig, value=b"value")
    assert len(flight) == SHARED_SLOTS
    fetches = exchange(rig, flight, status=READY, value=len(LARGE).to_bytes(2))
    assert fetches == [Ask.fetch(ask.number, ask.slot) for ask in flight[:FIRST_FLIGHT]]
    later = exchange(rig, fetches, value=LARGE)
    assert later == [Ask.fetch(ask.number, ask.slot) for ask in flight[FIRST_FLIGHT : 3 * FIRST_FLIGHT]]


def test_outdated_acknowledgements_neither_repeat_nor_delay_a_fetch():
    rig = Rig()
    call = rig.ask()
    flight = [ask for _, ask in rig.step()]
    size = MAX_MESSAGE.to_bytes(2)
    fetches = exchange(rig, flight, status=READY, value=size)
    assert exchange(rig, flight, status=READY, value=size) == exchange(rig, flight, status=WORKING) == []
    assert exchange(rig, [], MIN_TIMEOUT) == fetches
    exchange(rig, fetches, value=LARGE)
    assert call.values == {"m1": LARGE}
