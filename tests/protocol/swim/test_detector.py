"""How the failure detector turns evidence into status changes and gossip."""

from math import inf

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.detector import SPARE_CONFIRMERS
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.wire.messages import REFUSED, Ack, Nack, NotMe, Ping, PingReq
from tests.support.nodes import a_node, a_peer, an_address, an_id
from tests.support.rig import CONFIG, ME, PERIOD, SHORTEST, TARGET, TIMEOUT, Rig, an_accusation

# Challenges.


@pytest.mark.parametrize("alive", [True, False])
def test_member_id_challenge_reports_whether_the_owner_is_alive(alive: bool) -> None:
    rig = Rig(8)
    challenges = rig.detector.challenges
    assert challenges.check(an_id(TARGET), 0.0) is None
    ((_, ping),) = rig.sent()
    assert isinstance(ping, Ping)
    if alive:
        rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.0)
    rig.detector.tick(TIMEOUT)
    rig.detector.tick(PERIOD)
    rig.detector.tick(5 * PERIOD)
    assert challenges.check(an_id(TARGET), 5 * PERIOD) is alive


# NotMe replies.


def test_not_me_reply_marks_previous_node_at_that_address_dead() -> None:
    rig = Rig(4)
    ping = rig.probe()
    rig.detector.on_not_me(an_address(TARGET), NotMe(ping.number, an_id(TARGET)), 0.1)
    assert rig.status() is Status.DEAD
    assert rig.gossiped == [a_node(TARGET, 0, Status.DEAD)]


def test_not_me_reply_also_applies_to_relayed_pings() -> None:
    rig = Rig(4)
    number = rig.relay_ping()
    rig.detector.on_not_me(an_address(TARGET), NotMe(number, an_id(TARGET)), 0.1)
    assert rig.status() is Status.DEAD


@pytest.mark.parametrize(("offset", "target", "address"), [(1, 1, 1), (0, 2, 1), (0, 1, 2)])
def test_unsolicited_not_me_reply_is_ignored(offset: int, target: int, address: int) -> None:
    rig = Rig(4)
    ping = rig.probe()
    rig.detector.on_not_me(an_address(address), NotMe(ping.number + offset, an_id(target)), 0.1)
    assert rig.status(1) is rig.status(2) is Status.ALIVE


def test_not_me_reply_is_ignored_after_address_change() -> None:
    rig = Rig(4)
    ping = rig.probe()
    rig.learn(NodeRegister(an_id(TARGET), 1, Status.ALIVE, an_address(9), "n1"), 0.05)
    for address in (an_address(TARGET), an_address(9)):
        rig.detector.on_not_me(address, NotMe(ping.number, an_id(TARGET)), 0.1)
    assert rig.status() is Status.ALIVE


def test_not_me_reply_does_not_override_graceful_leave() -> None:
    rig = Rig(4)
    ping = rig.probe()
    rig.learn(a_node(TARGET, 0, Status.LEFT), 0.05)
    rig.detector.on_not_me(an_address(TARGET), NotMe(ping.number, an_id(TARGET)), 0.1)
    assert rig.status() is Status.LEFT


def test_probe_is_cancelled_when_target_dies() -> None:
    rig = Rig(8)
    ping = rig.probe()
    rig.detector.on_not_me(an_address(TARGET), NotMe(ping.number, an_id(TARGET)), 0.1)
    assert rig.relays(TIMEOUT) == {}
    rig.detector.tick(PERIOD)
    assert rig.prober.awareness.score == 0


# Verifying death reports.


def test_ack_discards_death_report() -> None:
    rig = Rig(8)
    death = a_node(TARGET, 0, Status.DEAD)
    assert rig.detector.verify_death(death, 0.0)
    ping = next(section for number, section in rig.sent() if number == TARGET and isinstance(section, Ping))
    assert rig.detector.verify_death(death, 0.1)
    assert rig.sent() == []
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.0)
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.ALIVE


@pytest.mark.parametrize("evidence", ["no ack", "refused"])
def test_death_report_is_accepted_when_probe_fails(evidence: str) -> None:
    rig = Rig(8)
    assert rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    if evidence == "no ack":
        rig.detector.tick(TIMEOUT)
    else:
        rig.detector.on_refused(an_address(TARGET), 0.1)
    assert rig.status() is Status.DEAD
    assert rig.relays(PERIOD) == {}


def test_refuted_death_report_causes_no_accusation() -> None:
    rig = Rig(8)
    assert rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.learn(a_node(TARGET, 1), 0.1)
    rig.detector.tick(TIMEOUT)
    rig.detector.tick(PERIOD)
    assert rig.status() is Status.ALIVE
    assert rig.accusations() == []


def test_leaves_and_stale_or_unknown_deaths_skip_verification() -> None:
    rig = Rig(8)
    assert not rig.detector.verify_death(a_node(99, 0, Status.DEAD), 0.0)
    assert not rig.detector.verify_death(a_node(TARGET, 0, Status.LEFT), 0.0)
    rig.learn(a_node(TARGET, 1), 0.0)
    assert not rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)


@pytest.mark.parametrize("accused_first", [True, False])
def test_death_report_for_suspect_is_still_verified(accused_first: bool) -> None:
    # Both may come from the other side of a partition that has healed.
    rig = Rig(8)
    if accused_first:
        rig.detector.on_accusation(an_accusation(5), 0.0)
    assert rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    if not accused_first:
        rig.detector.on_accusation(an_accusation(5), 0.0)
    assert rig.status() is Status.SUSPECT
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.DEAD


def test_newer_incarnation_cancels_death_verification() -> None:
    rig = Rig(8)
    assert rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.learn(a_node(TARGET, 1, Status.SUSPECT), 0.1)
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.SUSPECT


def test_each_death_report_gets_full_timeout() -> None:
    rig = Rig(8)
    assert rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.learn(a_node(TARGET, 1), 0.8 * TIMEOUT)
    assert rig.detector.verify_death(a_node(TARGET, 1, Status.DEAD), 0.8 * TIMEOUT)
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.ALIVE
    rig.detector.tick(1.8 * TIMEOUT)
    assert rig.status() is Status.DEAD


# The local address.


def test_closed_port_report_for_own_address_is_ignored() -> None:
    rig = Rig(8)
    rig.detector.on_refused(rig.state.own.address, 0.0)
    assert rig.status(ME) is Status.ALIVE
    assert rig.sent() == []


def test_peer_at_own_address_is_declared_dead() -> None:
    rig = Rig(8)
    own = rig.state.own
    rig.learn(NodeRegister(an_id(TARGET), 1, Status.ALIVE, own.address, "before"), 0.0)
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.1)
    assert rig.status() is Status.DEAD
    assert rig.sent() == []


def test_move_from_the_own_address_needs_no_probe_and_is_no_death():
    rig = Rig(8)
    previous = NodeRegister(an_id(TARGET), 1, Status.ALIVE, rig.state.own.address, "before")
    rig.learn(previous, 0.0)
    rig.detector.moves.has_moved_away(previous.peer, 0.0)
    assert rig.detector.moves.has_moved_away(previous.peer, 0.0)
    assert rig.status() is Status.ALIVE
    assert rig.sent() == []


# Closed-port reports.


def test_probing_an_awaited_peer_at_own_address_changes_no_state() -> None:
    rig = Rig(3)
    rig.learn(NodeRegister(an_id(TARGET), 1, Status.ALIVE, an_address(ME), "old"), 0.0)
    rig.detector.probe_awaited([an_id(TARGET), an_id(2)], 0.0)
    assert rig.status() is Status.ALIVE
    assert [number for number, _ in rig.sent()] == [2]


def test_closed_port_triggers_immediate_suspicion_and_indirect_probes() -> None:
    rig = Rig(8)
    ping = rig.probe()
    rig.detector.on_refused(an_address(TARGET), 0.01)
    assert rig.status() is Status.SUSPECT
    assert rig.accusations() == [an_accusation(ME, evidence=REFUSED)]
    requests = [section for _, section in rig.sent() if isinstance(section, PingReq)]
    assert requests == [PingReq(ping.number, an_id(TARGET))] * 3
    rig.detector.on_refused(an_address(TARGET), 0.02)
    assert rig.sent() == []
    rig.detector.tick(PERIOD)
    assert rig.prober.awareness.score == 0


def test_two_closed_port_reports_shorten_suspicion_to_refused_timeout() -> None:
    rig = Rig(8)
    rig.probe()
    rig.detector.on_refused(an_address(TARGET), 0.0)
    rig.detector.tick(CONFIG.refused_timeout)
    assert rig.status() is Status.SUSPECT
    second = CONFIG.refused_timeout + 0.05
    rig.detector.on_accusation(an_accusation(5, evidence=REFUSED), second)
    rig.detector.tick(second + CONFIG.refused_timeout - 0.01)
    assert rig.status() is Status.SUSPECT
    rig.detector.tick(second + CONFIG.refused_timeout)
    assert rig.status() is Status.DEAD
    assert rig.gossiped == [a_node(TARGET, 0, Status.DEAD)]


def test_closed_port_fails_probe_immediately_if_no_relay_is_available() -> None:
    rig = Rig(2)
    ping = rig.probe()
    rig.detector.on_refused(an_address(TARGET), 0.0)
    assert rig.status() is Status.SUSPECT
    assert rig.deadline(0.0) == CONFIG.refused_timeout
    rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.0)
    rig.detector.tick(0.0)
    rig.detector.tick(CONFIG.refused_timeout)
    assert rig.status() is Status.DEAD
    assert rig.prober.awareness.score == 0


def test_closed_port_without_pending_ping_triggers_probe() -> None:
    rig = Rig(4)
    rig.detector.on_refused(an_address(77), 0.0)
    assert rig.sent() == []
    rig.detector.on_refused(an_address(TARGET), 0.0)
    assert rig.status() is Status.ALIVE
    ((to, ping),) = rig.sent()
    assert to == TARGET
    assert isinstance(ping, Ping)
    rig.detector.on_refused(an_address(TARGET), 0.0)
    assert rig.status() is Status.SUSPECT
    assert {to for to, section in rig.sent() if isinstance(section, PingReq)} == {2, 3}
    # Having already reported this closed port, the node does not probe again.
    rig.detector.tick(TIMEOUT)
    rig.detector.tick(PERIOD)
    rig.detector.on_refused(an_address(TARGET), PERIOD)
    assert rig.sent() == []


def test_probes_with_same_target_and_purpose_are_coalesced() -> None:
    rig = Rig(8)
    assert rig.detector.challenges.check(an_id(TARGET), 0.0) is None
    for purpose in (Purpose.CONFIRM, Purpose.CHALLENGE, Purpose.VERIFY_DEATH):
        for _ in range(5):
            rig.detector.probe(an_id(TARGET), purpose, 0.0)
    pings = [section for _, section in rig.sent() if isinstance(section, Ping)]
    assert len(pings) == 3
    for ping in pings:
        rig.detector.on_ack(an_id(TARGET), Ack(ping.number, 0), 0.1)
    assert rig.detector.challenges.check(an_id(TARGET), 0.1) is True
    rig.detector.probe(an_id(TARGET), Purpose.CHALLENGE, 0.2)
    assert len(rig.sent()) == 1, "a completed probe must not suppress the next one"


def test_no_ping_req_for_target_declared_dead_in_same_tick() -> None:
    rig = Rig(8)
    rig.detector.verify_death(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.detector.probe(an_id(TARGET), Purpose.ROUND, 0.0)
    rig.sent()
    rig.detector.tick(TIMEOUT)
    assert rig.status() is Status.DEAD
    assert [section for _, section in rig.sent() if isinstance(section, PingReq)] == []


def test_closed_port_fails_member_id_challenge_immediately() -> None:
    rig = Rig(4)
    assert rig.detector.challenges.check(an_id(TARGET), 0.0) is None
    rig.detector.on_refused(an_address(TARGET), 0.0)
    assert rig.detector.challenges.check(an_id(TARGET), 0.0) is False
    assert rig.status() is Status.SUSPECT


def test_relay_accuses_and_nacks_on_closed_port() -> None:
    rig = Rig(4)
    rig.relay_ping()
    rig.detector.on_refused(an_address(TARGET), 0.0)
    assert rig.status() is Status.SUSPECT
    assert rig.sent() == [(2, Nack(50))]
    assert rig.accusations() == [an_accusation(ME, evidence=REFUSED)]


# Suspicions.


def test_accusation_starts_suspicion_and_is_gossiped_once() -> None:
    rig = Rig(8)
    rig.detector.on_accusation(an_accusation(5), 0.0)
    assert rig.status() is Status.SUSPECT
    assert rig.accusations() == [an_accusation(5)]
    assert rig.gossiped == []
    rig.detector.on_accusation(an_accusation(5), 0.0)
    assert rig.accusations() == []


@pytest.mark.parametrize("incarnation", [0, 2])
def test_accusation_with_wrong_incarnation_or_unknown_subject_is_ignored(incarnation: int) -> None:
    rig = Rig(4)
    rig.learn(a_node(TARGET, 1), 0.0)
    rig.detector.on_accusation(an_accusation(3, incarnation), 0.0)
    rig.detector.on_accusation(an_accusation(3, subject=77), 0.0)
    assert rig.status() is Status.ALIVE
    assert rig.accusations() == []


@pytest.mark.parametrize("status", [None, Status.DEAD, Status.LEFT])
def test_only_live_nodes_confirm_a_suspicion(status: Status | None) -> None:
    rig = Rig(8)
    if status is not None:
        rig.learn(a_node(20, 0, status), 0.0)
    rig.detector.on_accusation(an_accusation(3), 0.0)
    rig.detector.on_accusation(an_accusation(20), 0.0)
    assert set(rig.detector.suspicions[an_id(TARGET)].accusers) == {an_id(3)}
    assert rig.accusations() == [an_accusation(3)]


def test_dead_nodes_are_not_accused() -> None:
    rig = Rig(4)
    rig.learn(a_node(TARGET, 0, Status.DEAD), 0.0)
    rig.detector.on_accusation(an_accusation(3), 0.0)
    rig.probe()
    rig.detector.tick(TIMEOUT)
    rig.detector.tick(PERIOD)
    assert rig.accusations() == []
    assert rig.status() is Status.DEAD


def test_confirmations_shorten_suspicion_and_extra_ones_are_not_gossiped() -> None:
    rig = Rig(10)
    rig.detector.on_accusation(an_accusation(3), 0.0)
    assert rig.deadline(0.0) < inf
    rig.detector.tick(SHORTEST)
    assert rig.status() is Status.SUSPECT
    for accuser in (4, 5, 6, 7):
        rig.detector.on_accusation(an_accusation(accuser), 0.0)
    assert {accusation.accuser for accusation in rig.accusations()} == {an_id(number) for number in (3, 4, 5)}
    rig.detector.tick(SHORTEST)
    assert rig.status() is Status.DEAD
    assert rig.gossiped == [a_node(TARGET, 0, Status.DEAD)]


def test_unconfirmed_suspicion_uses_maximum_timeout() -> None:
    rig = Rig(8)
    rig.detector.on_accusation(an_accusation(3), 0.0)
    longest = SHORTEST * CONFIG.suspicion_max_factor
    rig.detector.tick(longest - 0.1)
    assert rig.status() is Status.SUSPECT
    rig.detector.tick(longest)
    assert rig.status() is Status.DEAD


def test_refutation_clears_suspicion_and_queued_accusations() -> None:
    rig = Rig(8)
    rig.detector.on_accusation(an_accusation(3), 0.0)
    rig.detector.on_accusation(an_accusation(4), 0.0)
    rig.learn(a_node(TARGET, 1), 1.0)
    assert rig.detector.suspicions == {}
    assert rig.accusations() == []
    rig.detector.tick(1000.0)
    assert rig.status() is Status.ALIVE


def test_new_incarnation_restarts_suspicion() -> None:
    rig = Rig(8)
    for accuser in (3, 4, 5):
        rig.detector.on_accusation(an_accusation(accuser), 0.0)
    rig.learn(a_node(TARGET, 1, Status.SUSPECT), SHORTEST - 1)
    assert rig.detector.suspicions[an_id(TARGET)].accusers == {}
    rig.detector.tick(SHORTEST)
    assert rig.status() is Status.SUSPECT


@pytest.mark.parametrize(("incarnation", "status"), [(0, Status.DEAD), (1, Status.SUSPECT)])
def test_later_suspect_register_keeps_the_timer_only_at_the_same_incarnation(incarnation, status):
    rig = Rig(8)
    for accuser in (3, 4, 5):
        rig.detector.on_accusation(an_accusation(accuser), 0.0)
    # The address breaks the tie between two registers of one incarnation and status.
    later = NodeRegister(an_id(TARGET), incarnation, Status.SUSPECT, an_address(8), "n1")
    assert rig.learn(later, SHORTEST - 1)
    assert len(rig.accusations()) == (3 if incarnation == 0 else 0)
    rig.detector.tick(SHORTEST)
    assert rig.status() is status


def test_suspicion_without_known_accuser_times_out() -> None:
    rig = Rig(8)
    rig.learn(a_node(TARGET, 0, Status.SUSPECT), 0.0)
    rig.detector.tick(SHORTEST * CONFIG.suspicion_max_factor)
    assert rig.status() is Status.DEAD


@pytest.mark.parametrize("incarnation", range(4))
def test_small_subset_of_nodes_confirms_suspicion(incarnation: int) -> None:
    probing = []
    for me in range(12):
        if me == TARGET:
            continue
        rig = Rig(12, me=me)
        rig.learn(a_node(TARGET, incarnation), 0.0)
        first, second = [number for number in range(12) if number not in (me, TARGET)][:2]
        rig.detector.on_accusation(an_accusation(first, incarnation), 0.0)
        probing += [me for to, section in rig.sent() if to == TARGET and isinstance(section, Ping)]
        rig.detector.on_accusation(an_accusation(second, incarnation), 0.0)
        assert rig.sent() == []
    chosen = CONFIG.confirmations + SPARE_CONFIRMERS
    assert chosen - 1 <= len(probing) == len(set(probing)) <= chosen


def test_unknown_accuser_is_ignored() -> None:
    rig = Rig(8)
    rig.detector.on_accusation(an_accusation(20), 0.0)
    assert rig.status() is Status.ALIVE


def test_departed_node_sends_no_confirmation_probes() -> None:
    rig = Rig(3)
    rig.learn(a_node(ME, 0, Status.LEFT), 0.0)
    rig.detector.on_accusation(an_accusation(2), 0.0)
    assert rig.status() is Status.SUSPECT
    assert rig.sent() == []


def test_accusations_of_old_incarnation_are_dropped() -> None:
    rig = Rig(6)
    for accuser in (2, 3):
        rig.detector.on_accusation(an_accusation(accuser), 0.0)
    rig.learn(a_node(TARGET, 1, Status.SUSPECT), 0.5)
    rig.detector.on_accusation(an_accusation(4, 1), 0.5)
    assert rig.accusations() == [an_accusation(4, 1)]


def _confirm_suspicion(rig: Rig) -> None:
    for accuser in (2, 3, 4):
        rig.detector.on_accusation(an_accusation(accuser), 0.0)
    rig.sent()


def test_confirmed_suspicion_expires_after_silent_timeout() -> None:
    rig = Rig(8)
    _confirm_suspicion(rig)
    for step in range(9):
        rig.detector.connectivity.received(step / 8 * CONFIG.silent_timeout)
    rig.detector.tick(CONFIG.silent_timeout - 0.01)
    assert rig.status() is Status.SUSPECT
    rig.detector.tick(CONFIG.silent_timeout)
    assert rig.status() is Status.DEAD


def test_isolated_node_ignores_silent_timeout() -> None:
    rig = Rig(8)
    _confirm_suspicion(rig)
    now = 0.0
    while now + CONFIG.silent_timeout < SHORTEST:
        now += CONFIG.silent_timeout
        rig.detector.tick(now)
        assert rig.status() is Status.SUSPECT
        due = rig.deadline(now)
        assert due > now
    rig.detector.tick(SHORTEST)
    assert rig.status() is Status.DEAD


actions = st.lists(
    st.tuples(
        st.sampled_from(["tick", "ack", "accuse", "refused", "refute", "not me", "ask"]),
        st.integers(1, 4),
        st.floats(0, 1.5),
    ),
    max_size=30,
)


@pytest.mark.long
@given(actions)
def test_suspicion_timers_match_suspect_status(steps: list[tuple[str, int, float]]) -> None:
    rig = Rig(5, rounds=True)
    now = 0.0
    pings: dict[int, list[int]] = {number: [0] for number in range(5)}
    for action, number, gap in steps:
        now += gap
        register = rig.state.replica.nodes[an_id(number)]
        match action:
            case "tick":
                rig.detector.tick(now)
            case "ack":
                rig.detector.on_ack(an_id(number), Ack(pings[number][-1], 0), 0.0)
            case "accuse":
                rig.detector.on_accusation(an_accusation(9, register.incarnation, subject=number), now)
            case "refused":
                rig.detector.on_refused(an_address(number), now)
            case "refute":
                rig.learn(a_node(number, register.incarnation + 1), now)
            case "not me":
                rig.detector.on_not_me(an_address(number), NotMe(pings[number][-1], an_id(number)), now)
            case "ask":
                rig.prober.on_ping_req(a_peer(2), PingReq(9, an_id(number)), now)
        for to, section in rig.sent():
            if isinstance(section, Ping):
                pings[to].append(section.number)
        suspects = {
            node_id for node_id, stored in rig.state.replica.nodes.items() if stored.status is Status.SUSPECT
        }
        assert set(rig.detector.suspicions) == suspects == rig.state.live.suspects
        for node_id, suspicion in rig.detector.suspicions.items():
            assert suspicion.incarnation == rig.state.replica.nodes[node_id].incarnation
        due = rig.deadline(now)
        assert due < inf or len(rig.state.live) < 2
    # Without refutations, every suspect eventually dies, and only suspects do.
    suspects = set(rig.detector.suspicions)
    ever_suspected = set(suspects)
    dead = {node_id for node_id, stored in rig.state.replica.nodes.items() if stored.status is Status.DEAD}
    for _ in range(len(rig.state.replica.nodes)):  # each drop in the healthy count extends the timeout
        now += 1000
        rig.detector.tick(now)
        ever_suspected |= set(rig.detector.suspicions)
    after = {node_id for node_id, stored in rig.state.replica.nodes.items() if stored.status is Status.DEAD}
    assert dead | suspects <= after <= dead | ever_suspected
