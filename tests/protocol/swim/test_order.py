"""The coordinated probe schedule and its shared clock."""

from collections import Counter, defaultdict
from collections.abc import Callable
from itertools import pairwise

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MAX_COUNTER
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.order import (
    BURST_PERIODS,
    CLOCK_LIMIT,
    CLOCK_STEPS,
    MAX_RATE,
    ProbeOrder,
    phase,
    skip,
)
from tests.support.nodes import an_id

PERIOD = 0.5


def _spread(count: int) -> LiveSet:
    """Return a live set whose probe phases are spread across the round."""
    live = LiveSet()
    for number in range(count):
        live.add(NodeId((number * 0x9E3779B97F4A7C15 % 2**64).to_bytes(8, "big")))
    return live


def _probes(live: LiveSet, rounds: int, start: float = 100.0) -> list[tuple[int, NodeId, NodeId, float]]:
    """Return the round, prober, target and time of each probe from `start`."""
    probes = []
    for me in live.ids:
        order = ProbeOrder(me, PERIOD)
        for round_ in range(rounds):
            due = order.next(live, start)
            assert due is not None
            probes.append((round_, me, *due))
            order.done(live, 1, due[1])
    return probes


@pytest.mark.parametrize("count", [2, 3, 4, 5, 7, 8, 13, 16, 31, 64])
def test_each_node_has_exactly_one_prober_per_round(count: int) -> None:
    live = _spread(count)
    rounds = defaultdict(list)
    for round_, me, target, _ in _probes(live, 2 * count):
        assert me != target
        rounds[round_].append(target)
    assert all(sorted(targets) == live.ids for targets in rounds.values())


@pytest.mark.parametrize("count", [2, 3, 4, 5, 7, 8, 13, 16, 31, 64])
def test_each_cycle_covers_all_pairs(count: int) -> None:
    live = _spread(count)
    cycle = 3
    pairs = Counter(
        (me, target) for _, me, target, _ in _probes(live, count - 1, start=cycle * (count - 1) * PERIOD)
    )
    assert set(pairs.values()) == {1}
    assert len(pairs) == count * (count - 1)


@given(st.integers(0, 10**9), st.integers(2, 300))
def test_target_offsets_within_a_cycle_form_a_permutation(cycle: int, nodes: int) -> None:
    first = cycle * (nodes - 1)
    assert sorted(skip(first + step, nodes) for step in range(nodes - 1)) == list(range(1, nodes))


def test_probe_order_changes_between_cycles() -> None:
    cycles = {tuple(skip(cycle * 63 + step, 64) for step in range(63)) for cycle in range(10)}
    assert len(cycles) > 5


def test_probes_of_one_target_are_one_period_apart() -> None:
    live = _spread(9)
    times = defaultdict(list)
    for _, _, target, at in _probes(live, 40):
        times[target].append(at)
    for target, moments in times.items():
        moments.sort()
        gaps = [second - first for first, second in pairwise(moments)]
        assert gaps == pytest.approx([PERIOD] * 39)
        assert moments[0] % PERIOD == pytest.approx(phase(target) * PERIOD)


def test_phase_lies_within_one_round() -> None:
    assert phase(NodeId(bytes(8))) == 0
    assert 0 < phase(NodeId(b"\xff" * 8)) < 1


def test_divergent_live_sets_keep_probe_coverage() -> None:
    full = _spread(12)
    probed: Counter[NodeId] = Counter()
    rounds = 200
    for index, me in enumerate(full.ids):
        view = _spread(12)
        view.remove(full.ids[(index + 5) % 12])
        order = ProbeOrder(me, PERIOD)
        for round_ in range(rounds):
            due = order.next(view, 0.0)
            assert due is not None
            target, at = due
            assert target in view
            assert target != me
            assert round_ * PERIOD <= at < (round_ + 1) * PERIOD
            probed[target] += 1
            order.done(view, 1, at)
    # Each node is still probed about once per round.
    assert all(0.7 * rounds < count < 1.3 * rounds for count in probed.values())
    assert len(probed) == 12


def test_awareness_multiplier_skips_rounds() -> None:
    live = _spread(5)
    order = ProbeOrder(live.ids[0], PERIOD)
    order.next(live, 0.0)
    order.done(live, 3, 0.0)
    due = order.next(live, 0.0)
    assert due is not None
    assert 3 * PERIOD <= due[1] < 4 * PERIOD


def test_no_target_when_alone_or_not_live() -> None:
    live = _spread(1)
    assert ProbeOrder(live.ids[0], PERIOD).next(live, 0.0) is None
    assert ProbeOrder(an_id(77), PERIOD).next(_spread(4), 0.0) is None


def test_live_set_change_advances_to_current_round() -> None:
    live = _spread(3)
    order = ProbeOrder(live.ids[1], PERIOD)
    order.next(live, 0.0)
    live.add(an_id(77))
    due = order.next(live, 1000 * PERIOD)
    assert due is not None
    assert 1000 * PERIOD <= due[1] < 1001 * PERIOD


def test_live_set_change_does_not_repeat_round() -> None:
    live = _spread(3)
    order = ProbeOrder(live.ids[1], PERIOD)
    order.next(live, 0.0)
    order.done(live, 1, 0.0)
    live.add(an_id(77))
    due = order.next(live, 0.1 * PERIOD)
    assert due is not None
    assert due[1] >= PERIOD


def test_highest_received_clock_is_adopted() -> None:
    slow, fast = ProbeOrder(an_id(1), PERIOD), ProbeOrder(an_id(2), PERIOD)
    fast.sync_clock(1000 * CLOCK_STEPS, 0.0)
    assert fast.clock(0.0) == 1000 * CLOCK_STEPS
    slow.sync_clock(fast.clock(7.0), 3.0)
    assert abs(slow.clock(3.0) - fast.clock(7.0)) <= 1
    behind = slow.clock(3.0)
    slow.sync_clock(5, 3.0)
    assert slow.clock(3.0) == behind
    assert slow.clock(3.0 + PERIOD) - behind == CLOCK_STEPS


def test_adopted_clock_reschedules_next_probe() -> None:
    live = _spread(4)
    order = ProbeOrder(live.ids[0], PERIOD)
    order.next(live, 0.0)
    order.sync_clock(50 * CLOCK_STEPS + CLOCK_STEPS // 2, 0.0)
    due = order.next(live, 0.0)
    assert due is not None
    assert due[0] == live.ids[skip(50, 4) % 4]
    assert -0.5 * PERIOD <= due[1] < 0.5 * PERIOD


@given(st.integers(0, MAX_COUNTER), st.floats(0, 1e6), st.integers(2, 40))
def test_untrusted_clock_cannot_stop_probing(clock: int, now: float, count: int) -> None:
    live = _spread(count)
    order = ProbeOrder(live.ids[0], PERIOD)
    order.sync_clock(clock, now)
    assert 0 <= order.clock(now) <= MAX_COUNTER
    due = order.next(live, now)
    assert due is not None
    assert now - PERIOD - 1e-3 <= due[1] <= now + 2 * PERIOD + 1e-3


def _next_round(clock: int) -> int:
    """Round a clock up to the start of the next round."""
    return (clock // CLOCK_STEPS + 1) * CLOCK_STEPS


def _ahead(periods: float) -> Callable[[int], int]:
    return lambda clock: clock + int(periods * CLOCK_STEPS)


steps = st.lists(
    st.tuples(
        st.floats(0.001, 0.2),
        st.one_of(st.floats(0, 3).map(_ahead), st.sampled_from([_ahead(0), _next_round])),
    ),
    min_size=50,
    max_size=400,
)


@pytest.mark.long
@pytest.mark.usefixtures("untraced_test")
@given(st.integers(2, 40), steps)
@example(16, [(0.005, _ahead(255 / 256))] * 400)
@example(16, [(0.025, _ahead(1))] * 400)
@example(16, [(0.002, _next_round)] * 2000)
def test_probe_rate_stays_bounded_under_clock_jumps(
    count: int, steps: list[tuple[float, Callable[[int], int]]]
) -> None:
    """Each step advances time, then delivers a peer's clock."""
    live = _spread(count)
    order = ProbeOrder(live.ids[0], PERIOD)
    now, started = 0.0, [0.0]
    for seconds, jump in steps:
        due = order.next(live, now)
        assert due is not None
        received_at = now + seconds
        while due[1] <= received_at:
            now = max(now, due[1])
            started.append(now)
            order.done(live, 1, now)
            due = order.next(live, now)
            assert due is not None
        now = received_at
        order.sync_clock(jump(order.clock(now)), now)
    assert all(later - earlier <= 2 * PERIOD + 1e-6 for earlier, later in pairwise([*started, now]))
    for index, since in enumerate(started[1:]):
        within = sum(1 for at in started[1 + index :] if at < since + PERIOD - 1e-6)
        assert within <= MAX_RATE + MAX_RATE * BURST_PERIODS + 1


def test_implausibly_high_clock_is_ignored() -> None:
    live = _spread(4)
    order = ProbeOrder(live.ids[0], PERIOD)
    order.sync_clock(CLOCK_LIMIT - 1, 0.0)
    assert order.clock(0.0) == CLOCK_LIMIT - 1
    order.sync_clock(CLOCK_LIMIT, 0.0)
    order.sync_clock(MAX_COUNTER, 0.0)
    assert order.clock(0.0) == CLOCK_LIMIT - 1


def test_late_ack_does_not_repeat_rounds() -> None:
    live = _spread(8)
    order = ProbeOrder(live.ids[0], PERIOD)
    started = []
    for _ in range(4):
        due = order.next(live, 100.0)
        assert due is not None
        started.append(due)
        order.done(live, 3, due[1])
        # A late ack for the first probe.
        order.resume(live, started[0][1])
    rounds = [int(due / PERIOD) for _, due in started]
    assert rounds == list(range(rounds[0], rounds[0] + 4))


@given(st.integers(3, 12), st.floats(0, 1), st.integers(0, 11), st.booleans())
def test_live_set_change_skips_no_probe(count: int, at: float, which: int, joins: bool) -> None:
    live = _spread(count)
    changed = an_id(which) if joins else live.ids[which % count]
    orders = {me: ProbeOrder(me, PERIOD) for me in live.ids}
    now, until, change_at = 100.0, 100.0 + 5 * PERIOD, 100.0 + (2 + at) * PERIOD
    probed = defaultdict(list)
    while now < until:
        due, me = min((order.next(live, now)[1], me) for me, order in orders.items())  # type: ignore[index]
        if now < change_at <= due:
            now = change_at
            if joins:
                live.add(changed)
                orders[changed] = ProbeOrder(changed, PERIOD)
            else:
                live.remove(changed)
                del orders[changed]
            continue
        now = max(now, due)
        target = orders[me].next(live, now)
        assert target is not None
        probed[target[0]].append(now)
        orders[me].done(live, 1, now)
    for target_id in live.ids:
        if target_id != changed:
            moments = [100.0, *probed[target_id], until]
            longest = max(second - first for first, second in pairwise(moments))
            # The rate limit may delay a second target assigned mid-round.
            assert longest <= (1 + BURST_PERIODS) * PERIOD + 1e-6
