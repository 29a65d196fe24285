"""Direct and indirect probes, adaptive timeouts, and replies to peers."""

import random
from dataclasses import replace
from itertools import pairwise
from math import inf

import pytest

from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.probe import ACTIONS, Do, Numbers, Purpose
from gossipgroups.protocol.swim.relays import MAX_RELAYS, MAX_RELAYS_PER_ORIGIN, NACK_AFTER
from gossipgroups.protocol.wire.messages import Accusations, Ack, Nack, NotMe, Ping, PingReq
from tests.support.nodes import a_node, a_peer, an_address, an_id
from tests.support.rig import CONFIG, ME, PERIOD, TARGET, TIMEOUT, Rig, an_accusation

# Direct probes.


def test_acked_probe_keeps_target_alive_and_lowers_awareness() -> None:
    rig = Rig(5)
    rig.prober.awareness.note(2)
    ping = rig.probe()
    assert ping.digest == rig.state.replica.digest
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.0)
    assert rig.prober.awareness.score == 1
    rig.detector.tick(10 * PERIOD)
    assert rig.sent() == []
    assert rig.status() is Status.ALIVE


@pytest.mark.parametrize(("sender", "offset"), [(2, 0), (TARGET, 1)])
def test_ack_with_wrong_sender_or_number_is_ignored(sender: int, offset: int) -> None:
    rig = Rig(5)
    ping = rig.probe()
    rig.detector.on_ack(an_id(sender), Ack(ping.number + offset, 0), 0.0)
    assert len(rig.relays(TIMEOUT)) == 3


@pytest.mark.parametrize(
    ("purpose", "begun", "is_settled"),
    [
        (Purpose.CONNECT, 0.0, True),
        (Purpose.ROUND, 0.01, True),  # in one datagram, for which a cookie repeats only the first ping
        (Purpose.CONNECT, 0.02, False),
        (Purpose.LAST_CALL, 0.0, False),  # its ack has an effect of its own
    ],
)
def test_ack_completes_older_probes_of_its_sender(purpose: Purpose, begun: float, is_settled: bool) -> None:
    rig = Rig(5)
    rig.detector.probe(an_id(TARGET), Purpose.AWAITED, 0.01)
    ((_, ping),) = rig.sent()
    rig.detector.probe(an_id(TARGET), purpose, begun)
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.03)
    assert (not rig.prober.probes_of(an_id(TARGET))) is is_settled


def test_periodic_probes_cycle_through_all_peers() -> None:
    rig = Rig(4, rounds=True)
    targets = []
    for round_ in range(6):
        due = rig.deadline(float(round_))
        assert due == pytest.approx(round_ * PERIOD, abs=0.01)
        rig.detector.tick(due)
        ((number, ping),) = rig.sent()
        assert isinstance(ping, Ping)
        targets.append(number)
        rig.detector.on_ack(an_id(number), Ack(ping.number, 0), 0.0)
    assert sorted(targets[:3]) == sorted(targets[3:]) == [1, 2, 3]


def test_acked_probe_does_not_delay_next_probe() -> None:
    rig = Rig(8)
    rig.prober.awareness.note(8)
    ping = rig.probe()
    later = rig.deadline(0.0)
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.0)
    due = rig.prober.order.next(rig.state.live, 0.0)
    assert due is not None
    assert due[1] < later
    assert due[1] <= 2 * PERIOD


def test_nothing_is_due_when_alone() -> None:
    rig = Rig(1, rounds=True)
    assert rig.deadline(0.0) == inf
    rig.detector.tick(100.0)
    assert rig.sent() == []


def test_ping_numbers_are_random_and_in_range() -> None:
    numbers = Numbers(random.Random(1))
    drawn = [numbers.draw() for _ in range(1000)]
    assert len(set(drawn)) == 1000
    assert all(0 < number < 2**32 for number in drawn)
    assert max(drawn) > 2**31 > min(drawn)
    assert len({second - first for first, second in pairwise(drawn)}) == 999


def test_ping_to_suspect_piggybacks_accusation() -> None:
    rig = Rig(8)
    rig.detector.on_accusation(an_accusation(5), 0.0)
    rig.sent()
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.0)
    (ping, accusation) = rig.sent()
    assert isinstance(ping[1], Ping)
    assert accusation == (TARGET, Accusations([an_accusation(5)]))


def test_piggybacked_accusation_defaults_to_local_accuser() -> None:
    rig = Rig(8)
    rig.learn(a_node(TARGET, 0, Status.SUSPECT), 0.0)
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.0)
    assert (TARGET, Accusations([an_accusation(ME)])) in rig.sent()


# Indirect probes.


def test_timeout_triggers_indirect_probes_then_suspicion() -> None:
    rig = Rig(8)
    ping = rig.probe()
    rig.detector.tick(TIMEOUT - 0.01)
    assert rig.sent() == []
    asked = rig.relays(TIMEOUT)
    assert len(asked) == CONFIG.indirect_probes
    assert not {ME, TARGET} & set(asked)
    assert set(asked.values()) == {PingReq(ping.number, an_id(TARGET))}
    rig.detector.tick(PERIOD - 0.01)
    assert rig.status() is Status.ALIVE
    rig.detector.tick(PERIOD)
    assert rig.status() is Status.SUSPECT
    assert rig.accusations() == [an_accusation(ME)]
    # Only the accusation is gossiped, not the suspect register.
    assert rig.gossiped == []


def test_indirect_ack_must_come_from_chosen_relay() -> None:
    for is_relay in (True, False):
        rig = Rig(8)
        ping = rig.probe()
        asked = set(rig.relays(TIMEOUT))
        relay = next(number for number in range(2, 8) if (number in asked) == is_relay)
        rig.detector.on_ack(an_id(relay), Ack(ping.number, 0), 0.0)
        rig.detector.tick(PERIOD)
        assert rig.status() is (Status.ALIVE if is_relay else Status.SUSPECT)


def test_suspects_are_not_used_as_relays() -> None:
    rig = Rig(5)
    rig.learn(a_node(2, 0, Status.SUSPECT), 0.0)
    rig.learn(a_node(3, 0, Status.DEAD), 0.0)
    rig.probe()
    assert set(rig.relays(TIMEOUT)) == {4}


@pytest.mark.parametrize(("nacks", "score"), [(0, 3), (1, 2), (3, 0)])
def test_missing_nacks_raise_awareness(nacks: int, score: int) -> None:
    rig = Rig(8)
    ping = rig.probe()
    asked = sorted(rig.relays(TIMEOUT))
    for relay in asked[:nacks] * 2:
        rig.prober.on_nack(an_id(relay), Nack(ping.number))
    rig.prober.on_nack(an_id(TARGET), Nack(ping.number))
    rig.prober.on_nack(an_id(asked[0]), Nack(ping.number + 9))
    rig.detector.tick(PERIOD)
    assert rig.prober.awareness.score == score


@pytest.mark.parametrize("purpose", [p for p in Purpose if ACTIONS[p].timeout is not Do.ACCEPT_DEATH])
def test_nacked_probe_accuses_only_if_its_purpose_says_so(purpose: Purpose) -> None:
    rig = Rig(8)
    rig.detector.probe(an_id(TARGET), purpose, 0.0)
    (probe,) = rig.prober.probes_of(an_id(TARGET))
    probe.nacked.add(an_id(2))
    for now in (TIMEOUT, PERIOD):
        rig.detector.tick(now)
    assert (rig.status() is Status.SUSPECT) is (
        purpose not in (Purpose.MOVE, Purpose.LAST_CALL, Purpose.VOTE)
    )


def test_failed_probe_without_relays_raises_awareness_by_one() -> None:
    rig = Rig(2)
    rig.probe()
    assert rig.relays(TIMEOUT) == {}
    rig.detector.tick(PERIOD)
    assert rig.prober.awareness.score == 1
    assert rig.status() is Status.SUSPECT


def test_probe_timeouts_scale_with_awareness() -> None:
    rig = Rig(8)
    rig.prober.awareness.note(2)
    rig.probe()
    assert rig.relays(3 * TIMEOUT - 0.01) == {}
    assert len(rig.relays(3 * TIMEOUT)) == 3
    rig.detector.tick(3 * PERIOD - 0.01)
    assert rig.status() is Status.ALIVE
    rig.detector.tick(3 * PERIOD)
    assert rig.status() is Status.SUSPECT


@pytest.mark.parametrize("purpose", [Purpose.CONFIRM, Purpose.CHALLENGE])
def test_only_periodic_probes_affect_awareness(purpose: Purpose) -> None:
    rig = Rig(8)
    rig.prober.awareness.note(1)
    rig.detector.on_ack(an_id(TARGET), Ack(rig.probe(purpose).number, 0), 0.0)
    assert rig.prober.awareness.score == 1
    rig.probe(purpose)
    rig.detector.tick(2 * TIMEOUT)
    rig.detector.tick(2 * PERIOD)
    assert rig.prober.awareness.score == 1
    assert rig.status() is Status.SUSPECT


def test_node_suspected_in_same_tick_is_not_a_relay() -> None:
    rig = Rig(4)
    rig.probe()
    rig.relays(TIMEOUT)
    rig.detector.probe(an_id(2), Purpose.ROUND, PERIOD - TIMEOUT)
    rig.sent()
    asked = rig.relays(PERIOD)
    assert rig.status() is Status.SUSPECT
    assert asked == {3: PingReq(asked[3].number, an_id(2))}


def test_prober_yields_failures_without_changing_status() -> None:
    rig = Rig(4)
    ping = rig.probe()
    assert list(rig.prober.tick(TIMEOUT)) == []
    (failed,) = rig.prober.tick(PERIOD)
    assert (failed.number, failed.target) == (ping.number, an_id(TARGET))
    assert rig.status() is Status.ALIVE


# Round trips.


def _sample_rtts(rig: Rig, seconds: float = 0.001) -> None:
    """Feed in short RTT samples until the ack timeout reaches its minimum."""
    for _ in range(400):
        rig.detector.on_ack(an_id(TARGET), Ack(rig.probe().number, 0), seconds)


def test_ack_timeout_adapts_to_rtt() -> None:
    rig = Rig(6)
    _sample_rtts(rig)
    wait = CONFIG.probe_timeout_min
    rig.probe()
    assert rig.relays(wait - 0.001) == {}
    assert len(rig.relays(wait)) == 3
    rig.detector.tick(3 * wait - 0.001)
    assert rig.status() is Status.ALIVE
    rig.detector.tick(3 * wait)
    assert rig.status() is Status.SUSPECT


def _fail(rig: Rig) -> Ping:
    """Fail a probe at the minimum timeout, with all relays nacking so that awareness is unchanged."""
    ping = rig.probe()
    asked = rig.relays(CONFIG.probe_timeout_min)
    for relay, request in asked.items():
        rig.prober.on_nack(an_id(relay), Nack(request.number))
    rig.detector.tick(3 * CONFIG.probe_timeout_min)
    assert rig.status() is Status.SUSPECT
    return ping


@pytest.mark.long
def test_late_ack_is_an_rtt_sample() -> None:
    rig = Rig(6)
    _sample_rtts(rig)
    ping = _fail(rig)
    rig.detector.on_ack(an_id(2), Ack(ping.number, 0), 0.9)
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.9)
    rig.sent()
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 1.0)
    assert rig.relays(1.0 + CONFIG.probe_timeout - 0.001) == {}
    assert len(rig.relays(1.0 + CONFIG.probe_timeout)) == 3


def test_ack_after_one_period_is_not_an_rtt_sample() -> None:
    rig = Rig(6)
    _sample_rtts(rig)
    ping = _fail(rig)
    rig.detector.tick(PERIOD + 0.1)
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), PERIOD + 0.1)
    rig.sent()
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 2.0)
    asked = rig.relays(2.0 + CONFIG.probe_timeout_min).values()
    assert an_id(TARGET) in {request.target for request in asked}


# Incoming pings.


def test_acks_carry_end_of_turn_digest() -> None:
    rig = Rig(3)
    rig.prober.on_ping(a_peer(2), Ping(5, 0, 0), 0.0)
    rig.prober.on_ping(a_peer(1), Ping(6, 0, 0), 0.0)
    rig.learn(a_node(9), 0.0)
    digest = rig.state.replica.digest
    assert rig.sent() == [(2, Ack(5, digest)), (1, Ack(6, digest))]
    assert rig.sent() == []


def test_ping_for_another_node_id_gets_not_me_reply() -> None:
    rig = Rig(3)
    rig.prober.on_ping_for_another(a_peer(2), an_id(77), Ping(5, 0, 0))
    assert rig.sent() == [(2, NotMe(5, an_id(77)))]


def test_ping_for_node_known_at_another_address_gets_no_reply() -> None:
    rig = Rig(3)
    rig.prober.on_ping_for_another(a_peer(2), an_id(1), Ping(5, 0, 0))
    assert rig.sent() == []
    rig.learn(replace(a_node(77), address=an_address(ME)), 0.0)
    rig.prober.on_ping_for_another(a_peer(2), an_id(77), Ping(5, 0, 0))
    assert rig.sent() == [(2, NotMe(5, an_id(77)))]


def test_probe_clock_is_adopted_from_ping() -> None:
    rig = Rig(3)
    rig.prober.on_ping(a_peer(2), Ping(5, 0, 99 * 256), 0.0)
    assert rig.prober.order.clock(0.0) == 99 * 256


def test_relay_uses_own_ping_number_and_forwards_ack() -> None:
    rig = Rig(4)
    number = rig.relay_ping()
    rig.detector.on_ack(an_id(3), Ack(number, 0), 0.0)
    assert rig.sent() == []
    rig.detector.on_ack(an_id(TARGET), Ack(number, 0), 0.0)
    assert rig.sent() == [(2, Ack(50, rig.state.replica.digest))]
    rig.detector.on_ack(an_id(TARGET), Ack(number, 0), 0.0)
    rig.detector.tick(PERIOD)
    assert rig.sent() == []


def test_relay_nacks_once_and_forwards_late_ack() -> None:
    rig = Rig(4)
    number = rig.relay_ping()
    assert rig.deadline(0.0) == NACK_AFTER * TIMEOUT
    rig.detector.tick(NACK_AFTER * TIMEOUT)
    rig.detector.tick(TIMEOUT)
    assert rig.sent() == [(2, Nack(50))]
    rig.detector.on_ack(an_id(TARGET), Ack(number, 0), 0.0)
    assert rig.sent() == [(2, Ack(50, rig.state.replica.digest))]


def test_relayed_ping_expires_after_one_period() -> None:
    rig = Rig(4)
    number = rig.relay_ping()
    rig.detector.tick(NACK_AFTER * TIMEOUT)
    rig.detector.tick(PERIOD)
    rig.sent()
    rig.detector.on_ack(an_id(TARGET), Ack(number, 0), 0.0)
    assert rig.sent() == []
    # A relay does not accuse the target on a timeout.
    assert rig.status() is Status.ALIVE


def test_concurrent_relayed_pings_are_limited() -> None:
    rig = Rig(4)
    for number in range(MAX_RELAYS + 10):
        rig.prober.on_ping_req(a_peer(2 + number % 8), PingReq(number, an_id(TARGET)), 0.0)
    assert len(rig.sent()) == MAX_RELAYS
    rig.detector.tick(NACK_AFTER * TIMEOUT)
    rig.detector.tick(PERIOD)
    rig.sent()
    rig.relay_ping()


def test_relayed_pings_are_limited_per_origin() -> None:
    rig = Rig(4)
    for number in range(MAX_RELAYS):
        rig.prober.on_ping_req(a_peer(2), PingReq(number, an_id(TARGET)), 0.0)
    assert len(rig.sent()) == MAX_RELAYS_PER_ORIGIN
    rig.prober.on_ping_req(a_peer(3), PingReq(1, an_id(TARGET)), 0.0)
    assert len(rig.sent()) == 1
    rig.prober.on_ping_req(a_peer(3), PingReq(1, an_id(TARGET)), 0.0)
    assert rig.sent() == [], "a duplicate request must be ignored"


@pytest.mark.parametrize("target", [ME, 77])
def test_ping_req_for_self_or_unknown_target_is_ignored(target: int) -> None:
    rig = Rig(4)
    rig.prober.on_ping_req(a_peer(2), PingReq(1, an_id(target)), 0.0)
    assert rig.sent() == []
