"""Link conditions and drop accounting in the simulated medium."""

import random
from collections.abc import Iterator
from statistics import mean, median

import pytest

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.testing import Constant, Exponential, Latency, Line, LogNormal, Recorded, Uniform
from gossipgroups.testing.medium import CLEAR, HEADER_BYTES, Medium

A, B, C = (Address(f"10.0.0.{number}", 1000) for number in (1, 2, 3))
IDEAL_LINK = Line(latency=Constant(0.001))
SAMPLES = 20_000


def medium(line: Line = IDEAL_LINK, seed: int = 0) -> Medium:
    return Medium(random.Random(seed), line)


def delays(line: Line, size: int = 100, count: int = SAMPLES, gap: float = 0.0) -> list[tuple[float, ...]]:
    """Return the delivery delays of `count` datagrams from A to B."""
    network = medium(line)
    times = ((at, network.carry(A, B, size, at)) for at in (index * gap for index in range(count)))
    return [tuple(arrival - at for arrival in arrivals) for at, arrivals in times]


def sample(latency: Latency) -> list[float]:
    rng = random.Random(1)
    return [latency.draw(rng) for _ in range(SAMPLES)]


def test_constant_latency_is_always_the_same() -> None:
    assert set(sample(Constant(0.25))) == {0.25}


def test_uniform_latency_is_evenly_distributed() -> None:
    values = sample(Uniform(0.1, 0.3))
    assert min(values) >= 0.1
    assert max(values) <= 0.3
    assert mean(values) == pytest.approx(0.2, rel=0.02)
    assert sum(value < 0.15 for value in values) / SAMPLES == pytest.approx(0.25, abs=0.02)


def test_exponential_latency_is_offset_by_its_minimum() -> None:
    values = sample(Exponential(0.05, shortest=0.1))
    assert min(values) >= 0.1
    assert mean(values) == pytest.approx(0.15, rel=0.02)
    assert sum(value > 0.1 + 0.05 for value in values) / SAMPLES == pytest.approx(0.368, abs=0.02)
    assert set(sample(Exponential(0.0, shortest=0.1))) == {0.1}


def test_log_normal_latency_matches_median_and_tail() -> None:
    values = sample(LogNormal(0.02, 1.0))
    assert median(values) == pytest.approx(0.02, rel=0.05)
    assert sum(value > 0.2 for value in values) / SAMPLES == pytest.approx(0.0107, abs=0.004)


def test_recorded_latency_samples_uniformly() -> None:
    values = sample(Recorded((0.1, 0.2, 0.2, 0.9)))
    assert set(values) == {0.1, 0.2, 0.9}
    assert values.count(0.2) / SAMPLES == pytest.approx(0.5, abs=0.02)


@pytest.mark.parametrize(
    "make",
    [
        lambda: Constant(-1),
        lambda: Uniform(0.2, 0.1),
        lambda: Exponential(-0.1),
        lambda: LogNormal(0.1, -1),
        lambda: Recorded(()),
        lambda: Recorded((0.1, float("nan"))),
        lambda: Line(loss=1.5),
        lambda: Line(bandwidth=0),
        lambda: Line(mtu=True),
        lambda: Line(latency=0.05),  # type: ignore[arg-type]
        lambda: Line().but(lost=0.1),
    ],
)
def test_invalid_link_conditions_are_rejected(make: object) -> None:
    assert callable(make)
    with pytest.raises(InvalidValue):
        make()


def test_loss_rate() -> None:
    network = medium(IDEAL_LINK.but(loss=0.3))
    lost = sum(not network.carry(A, B, 100, 0.0) for _ in range(SAMPLES))
    assert lost / SAMPLES == pytest.approx(0.3, abs=0.02)
    assert network.tally["lost"] == lost


def test_duplication_rate_and_delay() -> None:
    arrivals = delays(IDEAL_LINK.but(duplication=0.2))
    twice = [times for times in arrivals if len(times) == 2]
    assert len(twice) / SAMPLES == pytest.approx(0.2, abs=0.02)
    assert all(first <= second <= first + 0.1 for first, second in twice)


def test_reordering_rate_and_delay() -> None:
    arrivals = delays(IDEAL_LINK.but(reordering=0.25, held_back=0.5), gap=0.001)
    late = [delay for (delay,) in arrivals if delay > 0.0011]
    assert len(late) / SAMPLES == pytest.approx(0.25, abs=0.02)
    assert max(late) <= 0.501
    assert mean(late) == pytest.approx(0.251, rel=0.05)


def test_constant_latency_preserves_order() -> None:
    assert {len(times) for times in delays(IDEAL_LINK)} == {1}
    assert {round(delay, 9) for (delay,) in delays(IDEAL_LINK, gap=0.0001)} == {0.001}


def test_one_way_cut_leaves_reverse_path_open() -> None:
    network = medium()
    network.cut(A.host, B.host, both=False)
    assert not network.carry(A, B, 100, 0.0)
    assert network.carry(B, A, 100, 0.0)
    assert network.tally["cut"] == 1
    network.cut(A.host, B.host)
    assert not network.carry(B, A, 100, 0.0)
    assert network.carry(A, C, 100, 0.0)
    network.mend()
    assert network.carry(A, B, 100, 0.0)


def test_partition_blocks_all_traffic_between_sides() -> None:
    network = medium()
    network.partition([A.host], [B.host])
    pairs = [(one, other) for one in (A, B, C) for other in (A, B, C) if one != other]
    assert not any(network.carry(one, other, 100, 0.0) for one, other in pairs)
    network.partition([A.host, B.host])
    assert [pair for pair in pairs if network.carry(*pair, 100, 0.0)] == [(A, B), (B, A)]
    network.mend()
    assert all(network.carry(*pair, 100, 0.0) for pair in pairs)


def test_bandwidth_limit_paces_datagrams_and_overflows_queue() -> None:
    size = 100
    network = medium(Line(latency=Constant(0.0), bandwidth=1280.0, queue=640))
    delay = (size + HEADER_BYTES) / 1280.0
    arrivals = [network.carry(A, B, size, 0.0) for _ in range(7)]
    assert [arrival for (arrival,) in arrivals[:5]] == pytest.approx(
        [delay * number for number in range(1, 6)]
    )
    assert arrivals[5:] == [(), ()]
    assert network.tally["no room"] == 2
    # The reverse direction has its own queue, and the queue drains over time.
    assert network.carry(B, A, size, 0.0) == pytest.approx((delay,))
    assert network.carry(A, B, size, 3 * delay) == pytest.approx((6 * delay,))


@pytest.mark.parametrize("side", ["egress", "ingress"])
def test_in_flight_packets_do_not_occupy_the_queue(side: str) -> None:
    network = medium(Line(latency=Uniform(0.0, 0.4)))
    host = A.host if side == "egress" else B.host
    getattr(network, side)[host] = CLEAR.but(bandwidth=20_000.0, queue=4_000)
    # At a third of capacity, jitter reorders packets but none is dropped.
    for number in range(200):
        assert network.carry(A, B, 100, 0.02 * number)
    assert not network.tally["no room"]


def test_packets_over_the_mtu_are_dropped() -> None:
    network = medium(IDEAL_LINK.but(mtu=500))
    assert network.carry(A, B, 500 - HEADER_BYTES, 0.0)
    assert not network.carry(A, B, 501 - HEADER_BYTES, 0.0)
    assert network.tally["too large"] == 1


def test_egress_ingress_and_link_latencies_add_up() -> None:
    network = medium()
    network.egress[A.host] = Line(latency=Constant(0.01))
    network.ingress[B.host] = Line(latency=Constant(0.1))
    network.between[A.host, C.host] = Line(latency=Constant(0.5))
    assert network.carry(A, B, 100, 0.0) == pytest.approx((0.111,))
    assert network.carry(A, C, 100, 0.0) == pytest.approx((0.51,))
    assert network.carry(C, B, 100, 0.0) == pytest.approx((0.101,))
    assert network.carry(B, A, 100, 0.0) == pytest.approx((0.001,))
    network.clear()
    assert network.carry(A, B, 100, 0.0) == pytest.approx((0.001,))


def test_medium_is_deterministic_per_seed() -> None:
    line = Line(latency=LogNormal(0.01, 1.0), loss=0.2, duplication=0.2, reordering=0.2)

    def decisions(seed: int) -> Iterator[tuple[float, ...]]:
        network = medium(line, seed)
        return (network.carry(A, B, 100, float(at)) for at in range(100))

    assert list(decisions(7)) == list(decisions(7))
    assert list(decisions(7)) != list(decisions(8))


def test_excessive_sigma_is_rejected() -> None:
    with pytest.raises(InvalidValue, match=r"'sigma' must not exceed .*, got 1000"):
        LogNormal(0.1, 1000)
