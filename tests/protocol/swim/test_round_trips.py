"""The adaptive ack timeout."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.protocol.swim.round_trips import RoundTrips

CONFIG = Config.wan().but(probe_timeout_min=0.01)
configs = st.sampled_from([Config.lan(), Config.local(), Config.wan(), CONFIG])


def _after(*seconds: float, config: Config = CONFIG) -> float:
    round_trips = RoundTrips(config)
    for sample in seconds:
        round_trips.note(sample)
    return round_trips.timeout


def test_initial_timeout_is_the_maximum() -> None:
    assert _after() == CONFIG.probe_timeout


def test_timeout_converges_to_constant_rtt() -> None:
    assert _after(0.1) == pytest.approx(0.4)
    assert _after(*[0.1] * 500) == pytest.approx(0.1, rel=0.01)


@given(st.lists(st.floats(0, 1e6), max_size=50), configs)
def test_timeout_stays_within_bounds(seconds: list[float], config: Config) -> None:
    assert config.probe_timeout_min <= _after(*seconds, config=config) <= config.probe_timeout


@pytest.mark.parametrize("far", [2, 5, 20])
def test_distant_peers_rarely_time_out_with_mixed_rtts(far: int) -> None:
    """One peer in `far` has an RTT of 250 ms, and the rest 1 ms."""
    rng = random.Random(far)
    round_trips = RoundTrips(CONFIG)
    late = 0
    for index in range(3000):
        seconds = 0.25 if rng.randrange(far) == 0 else 0.001
        late += index > 100 and seconds > 3 * round_trips.timeout
        round_trips.note(seconds)
    assert late < 3000 / far * 0.05


def test_equal_bounds_give_fixed_timeout() -> None:
    fixed = CONFIG.but(probe_timeout=0.3, probe_timeout_min=0.3)
    assert _after(0.001, 2.0, config=fixed) == 0.3
