"""Suspicion timeouts shrink with independent confirmations and closed-port reports."""

from math import inf, log10

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.suspicion import EVICTION_MEMORY, Suspicion, Suspicions
from gossipgroups.protocol.wire.messages import REFUSED, SILENT
from tests.support.nodes import an_id

CONFIG = Config.lan()
START = 1000.0
NO_SILENT_TIMEOUT = CONFIG.but(silent_timeout=1e6)
"""Disables the silence rule, so that Lifeguard's formula can be tested alone."""
SHORTEST = CONFIG.suspicion_multiplier * CONFIG.probe_period
LONGEST = SHORTEST * CONFIG.suspicion_max_factor


def _suspicion(*accused: tuple[int, int], config: Config = NO_SILENT_TIMEOUT) -> Suspicion:
    suspicion = Suspicion(0, config, START, has_minimum=config is not NO_SILENT_TIMEOUT)
    for accuser, evidence in accused:
        suspicion.confirm(an_id(accuser), evidence, START)
    return suspicion


def _timeout(suspicion: Suspicion, live: int = 8, healthy: int | None = None) -> float:
    return suspicion.deadline(live, live - 2 if healthy is None else healthy) - START


def test_unconfirmed_suspicion_uses_maximum_timeout() -> None:
    assert _timeout(_suspicion()) == LONGEST
    assert _timeout(_suspicion((1, SILENT))) == LONGEST


def test_confirmations_shrink_timeout_to_minimum() -> None:
    suspicion = _suspicion((1, SILENT))
    times = []
    for accuser in (2, 3, 4):
        suspicion.confirm(an_id(accuser), SILENT, START)
        times.append(_timeout(suspicion))
    # One of two confirmations: log 2 / log 3 of the way down.
    assert times == [pytest.approx(LONGEST - (LONGEST - SHORTEST) * 0.6309, rel=1e-4), SHORTEST, SHORTEST]


def test_the_same_accuser_counts_once() -> None:
    suspicion = _suspicion()
    assert suspicion.confirm(an_id(1), SILENT, START)
    assert not suspicion.confirm(an_id(1), SILENT, START)
    assert _timeout(suspicion) == LONGEST


def test_only_required_confirmations_are_gossiped() -> None:
    suspicion = _suspicion()
    assert [suspicion.confirm(an_id(number), SILENT, START) for number in range(6)] == [True] * 3 + [
        False
    ] * 3


def test_two_closed_port_reports_shorten_suspicion_to_refused_timeout() -> None:
    suspicion = _suspicion((1, SILENT))
    assert suspicion.confirm(an_id(1), REFUSED, START)
    assert _timeout(suspicion) == LONGEST
    assert suspicion.confirm(an_id(2), REFUSED, START)
    assert _timeout(suspicion) == pytest.approx(CONFIG.refused_timeout)
    assert not suspicion.confirm(an_id(3), REFUSED, START)
    assert not suspicion.confirm(an_id(1), SILENT, START)


accusations = st.lists(
    st.tuples(st.integers(0, 6), st.sampled_from([SILENT, REFUSED]), st.floats(0.0, 1.0)), max_size=10
)


@given(accusations, st.integers(0, 8))
@example([(0, SILENT, 0.0), (1, SILENT, 0.0), (2, SILENT, 0.0), (3, REFUSED, 0.79), (4, REFUSED, 0.0)], 8)
def test_additional_accuser_never_extends_deadline(
    accused: list[tuple[int, int, float]], healthy: int
) -> None:
    suspicion, now, due = Suspicion(0, CONFIG, START), START, inf
    for accuser, evidence, later in accused:
        now += later
        suspicion.confirm(an_id(accuser), evidence, now)
        before, due = due, suspicion.deadline(10, healthy)
        assert due <= before


def test_refused_timeout_starts_at_second_report() -> None:
    suspicion = _suspicion((1, SILENT), config=CONFIG)
    suspicion.confirm(an_id(1), REFUSED, START + 0.3)
    suspicion.confirm(an_id(2), REFUSED, START + 0.5)
    suspicion.confirm(an_id(3), REFUSED, START + 0.7)
    assert _timeout(suspicion) == pytest.approx(0.5 + CONFIG.refused_timeout)


def test_refused_timeout_restarts_when_fewer_reports_are_required() -> None:
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(0), 0, START)
    suspicions.confirm(an_id(0), an_id(1), REFUSED, START)
    assert suspicions.expired(8, 6, True, START) == []
    late = START + 1
    assert suspicions.expired(8, 0, True, late) == [], "the timeout must restart when one report suffices"
    assert suspicions.expired(8, 0, True, late + CONFIG.refused_timeout) == [an_id(0)]


def test_flapping_suspects_do_not_postpone_closed_port_deadline() -> None:
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(0), 0, START)
    for accuser in (1, 2):
        suspicions.confirm(an_id(0), an_id(accuser), REFUSED, START)
    now = START
    expired: list[NodeId] = []
    while not expired:
        for healthy in (2, 1):
            expired += suspicions.expired(8, healthy, True, now)
        now += CONFIG.refused_timeout / 8
    assert now <= START + 2 * CONFIG.refused_timeout
    now, expired = START, []
    suspicions.begin(an_id(9), 0, START)
    for accuser in (1, 2):
        suspicions.confirm(an_id(9), an_id(accuser), REFUSED, START)
    while an_id(9) not in expired:
        for healthy in (1, 0):
            expired += suspicions.expired(8, healthy, True, now)
        now += CONFIG.refused_timeout / 8
    assert now <= START + 2 * CONFIG.refused_timeout


@pytest.mark.parametrize(("healthy", "needed"), [(0, 1), (1, 2), (2, 2), (98, 2)])
def test_required_closed_port_reports_depend_on_healthy_count(healthy: int, needed: int) -> None:
    suspicion = _suspicion()
    for number in range(needed):
        assert _timeout(suspicion, healthy + 2, healthy) > CONFIG.refused_timeout + 0.1
        suspicion.confirm(an_id(number), REFUSED, START)
    assert _timeout(suspicion, healthy + 2, healthy) == pytest.approx(CONFIG.refused_timeout)


@pytest.mark.parametrize(("live", "healthy"), [(0, -1), (1, 0), (2, 0), (3, 1), (50, 1), (50, 0)])
def test_minimum_timeout_applies_when_confirmation_is_impossible(live: int, healthy: int) -> None:
    assert _timeout(_suspicion(), live, healthy) == pytest.approx(SHORTEST * max(1.0, log10(max(1, live))))


def test_suspicion_timeout_grows_with_cluster_size() -> None:
    confirmed = _suspicion((1, SILENT), (2, SILENT), (3, SILENT))
    for live in (10, 100, 1000):
        assert _timeout(confirmed, live) == pytest.approx(SHORTEST * log10(live))


def _confirmed(at: float = START, config: Config = CONFIG) -> Suspicion:
    """Return a suspicion whose last required confirmation arrived at time `at`."""
    suspicion = _suspicion(*((number, SILENT) for number in range(config.confirmations)), config=config)
    assert suspicion.confirm(an_id(9), SILENT, at)
    return suspicion


def test_silent_timeout_starts_at_last_required_confirmation() -> None:
    suspicion = _suspicion((1, SILENT), (2, SILENT), config=CONFIG)
    assert _timeout(suspicion) > SHORTEST
    suspicion.confirm(an_id(3), SILENT, START + 1)
    assert _timeout(suspicion) == pytest.approx(1 + CONFIG.silent_timeout)
    suspicion.confirm(an_id(4), SILENT, START + 1.5)
    suspicion.confirm(an_id(1), REFUSED, START + 1.5)
    assert _timeout(suspicion) == pytest.approx(1 + CONFIG.silent_timeout)


@pytest.mark.parametrize(("healthy", "needed"), [(0, 1), (1, 2), (2, 3), (98, 3)])
def test_required_accusers_depend_on_healthy_count(healthy: int, needed: int) -> None:
    suspicion = _suspicion(config=CONFIG)
    for number in range(needed):
        assert _timeout(suspicion, healthy + 2, healthy) >= SHORTEST
        suspicion.confirm(an_id(number), SILENT, START)
    assert _timeout(suspicion, healthy + 2, healthy) == pytest.approx(CONFIG.silent_timeout)


def test_connected_node_expires_suspicion_after_silent_timeout() -> None:
    suspicion, wait = _confirmed(), CONFIG.silent_timeout
    assert not suspicion.has_expired(8, 6, True, START + wait - 0.01)
    assert suspicion.has_expired(8, 6, True, START + wait)


def test_isolated_node_falls_back_to_lifeguard_timeout() -> None:
    config = CONFIG.but(silent_timeout=0.9)
    suspicion = _confirmed(config=config)
    for waits in range(1, 5):
        now = suspicion.deadline(8, 6)
        assert now == pytest.approx(START + 0.9 * waits)
        assert not suspicion.has_expired(8, 6, False, now)
    assert suspicion.deadline(8, 6) == START + SHORTEST
    assert suspicion.has_expired(8, 6, False, START + SHORTEST)


def test_suspect_gets_grace_period_when_few_healthy_nodes_remain() -> None:
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(0), 0, START)
    suspicions.confirm(an_id(0), an_id(1), SILENT, START)
    assert suspicions.expired(8, 6, True, START) == []
    late = START + SHORTEST + 1
    assert suspicions.expired(8, 0, True, late) == [], "the suspect must get time to refute"
    assert suspicions.deadline(8, 0) == late + CONFIG.silent_timeout
    assert suspicions.expired(8, 0, True, late + CONFIG.silent_timeout) == [an_id(0)]


def test_restarted_timeout_updates_cached_deadline() -> None:
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(0), 0, START)
    for number in (1, 2, 3):
        suspicions.confirm(an_id(0), an_id(number), SILENT, START)
    due = suspicions.deadline(8, 6)
    assert due == START + CONFIG.silent_timeout
    assert suspicions.expired(8, 6, False, due) == []
    assert suspicions.deadline(8, 6) == due + CONFIG.silent_timeout
    assert suspicions.expired(8, 6, True, due + CONFIG.silent_timeout / 2) == []
    assert suspicions.expired(8, 6, True, due + CONFIG.silent_timeout) == [an_id(0)]


@pytest.mark.parametrize(("live", "healthy"), [(100, 6), (8, 1)])
def test_cached_deadline_follows_the_node_counts(live: int, healthy: int) -> None:
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(0), 0, START)
    before = suspicions.deadline(8, 6)
    assert suspicions.deadline(live, healthy) == suspicions[an_id(0)].deadline(live, healthy) != before


accusers = st.lists(st.tuples(st.integers(0, 5), st.sampled_from([SILENT, REFUSED])), max_size=20)
configs = st.sampled_from(
    [Config.lan(), Config.local(), Config.wan(), NO_SILENT_TIMEOUT, NO_SILENT_TIMEOUT.but(refused_timeout=60)]
)


@given(st.integers(2, 2000), st.integers(0, 2000), accusers, configs)
def test_deadline_shrinks_only_with_new_evidence(
    live: int, healthy: int, confirmed: list[tuple[int, int]], config: Config
) -> None:
    healthy = min(healthy, live - 2)
    suspicion = _suspicion(config=config)
    seen: dict[int, int] = {}
    for number, evidence in confirmed:
        before = suspicion.deadline(live, healthy)
        suspicion.confirm(an_id(number), evidence, START)
        assert suspicion.deadline(live, healthy) <= before
        if seen.get(number, -1) >= evidence:
            assert suspicion.deadline(live, healthy) == before
        seen[number] = max(evidence, seen.get(number, -1))
        assert suspicion.accusers == {an_id(accuser): strongest for accuser, strongest in seen.items()}
    shortest = min(
        config.refused_timeout, config.silent_timeout, config.suspicion_multiplier * config.probe_period
    )
    assert suspicion.deadline(live, healthy) >= START + shortest


def test_discarding_closed_port_reports_affects_only_that_suspect():
    suspicions = Suspicions(CONFIG)
    suspicions.begin(an_id(1), 0, START)
    for accuser in (2, 3):
        suspicions.confirm(an_id(1), an_id(accuser), REFUSED, START)
    suspicions.discard_closed_port_reports(an_id(7))
    assert suspicions.deadline(8, 6) == START + CONFIG.refused_timeout
    suspicions.discard_closed_port_reports(an_id(1))
    assert suspicions.deadline(8, 6) > START + SHORTEST


def test_memory_of_evictions_does_not_grow():
    suspicions, memory = Suspicions(CONFIG), EVICTION_MEMORY * CONFIG.probe_period
    for number, now in enumerate([START, START + 1, START + 2, START + 1.5 + memory]):
        suspicions.on_evicted(an_id(number), now)
    assert list(suspicions._evicted_at) == [an_id(2), an_id(3)]
