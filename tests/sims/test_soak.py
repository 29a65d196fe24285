"""Short soak tests, including a failing case for each check."""

from typing import Any

import pytest

from sims.processes.progress import Progress
from sims.soak import real
from sims.soak.growth import MIN_SAMPLES, Tolerance, Verdict, judge, series_of

pytestmark = pytest.mark.usefixtures("untraced")

TOLERANCE = Tolerance(0.05, 2, 0.25, 5)


def verdict(samples: list[float], tolerance: Tolerance = TOLERANCE) -> Verdict:
    return judge("it", samples, tolerance)


def test_growth_is_detected_but_oscillation_is_not() -> None:
    assert verdict([float(index) for index in range(90)]).grew
    assert not verdict([100.0 + index % 7 for index in range(90)]).grew
    assert not verdict([float(index) for index in range(30)] + [30.0] * 60).grew, "warm-up"
    assert not verdict([100.0] * 60 + [105.0] * 30).grew, "tolerated"
    assert verdict([100.0] * 60 + [108.0] * 30).grew


def test_peak_growth_is_detected_with_a_constant_median() -> None:
    assert verdict([0.0] * 80 + [9.0] + [0.0] * 9).grew
    assert "peak 0, then 9" in verdict([0.0] * 80 + [9.0] + [0.0] * 9).complaint


def test_bounded_collection_may_fill_to_capacity() -> None:
    bounded = Tolerance(0, 0, 0, 0, bound=89)
    assert not verdict([float(index) for index in range(90)], bounded).grew
    assert verdict([float(index) for index in range(91)], bounded).grew


def test_too_few_samples_are_rejected() -> None:
    with pytest.raises(ValueError, match="samples"):
        verdict([1.0] * (MIN_SAMPLES - 1))


def test_missing_sample_values_default_to_zero() -> None:
    assert series_of([{"a": 1.0}, {"b": 2.0}]) == {"a": [1.0, 0.0], "b": [0.0, 2.0]}


@pytest.mark.long
async def test_short_real_time_soak_passes() -> None:
    found = await real.soak(real.Plan(seconds=4.5, rate=10.0, every=0.5, preset="local"), Progress())
    assert found.changes > 0
    assert [len(samples) for samples in found.samples.values()] == [9] * 5
    # Such a short run is all warm-up, so memory may grow, but every other check must pass.
    assert [message for message in found.problems() if " grew: " not in message] == []
    assert all(sample["blocks"] > 0 for samples in found.samples.values() for sample in samples)
    assert [len(table.rows) for table in found.tables()][1] == 5


def make_result(**changes: list[Any]) -> real.Result:
    """Return the results of a passing run, with some series of one process replaced."""
    found = real.Result(changes=1, cache=[1] * 10)
    for name in found.samples:
        found.samples[name] = [
            {
                **{"rss": 40_000, "pss": 30_000, "uss": 20_000, "blocks": 250_000, "live": [5]},
                **{"at": float(number), "cpu": 0.0, "sent": 0, "sent_bytes": 0, "stalls": 0, "refused": 0},
            }
            for number in range(30)
        ]
    for key, values in changes.items():
        for sample, value in zip(found.samples["node-3"], values, strict=True):
            sample[key] = value
    return found


def test_stable_results_pass_all_checks() -> None:
    assert make_result().problems() == []
    assert len(make_result().tables()[0].rows) == 4 * 5
    assert make_result(rss=[None] * 30).problems() == [], "unavailable metrics should be ignored"


@pytest.mark.parametrize(
    ("key", "values", "message"),
    [
        ("rss", [40_000 + 100 * number for number in range(30)], "RSS, KiB: node-3 grew"),
        ("blocks", [250_000 + 200 * number for number in range(30)], "allocated blocks: node-3 grew"),
        ("live", [[5]] * 29 + [[4]], "node-3 had an incomplete live set in 1 of 30"),
        ("refused", [0] * 29 + [1], "node-3 rejected 1 datagrams"),
    ],
)
def test_real_time_soak_enforces_each_limit(key: str, values: list[Any], message: str) -> None:
    (problem,) = make_result(**{key: values}).problems()
    assert problem.startswith(message)


def test_false_deaths_divergence_and_inactivity_are_reported() -> None:
    found = make_result()
    found.changes, found.failures = 0, 2
    found.differences.append("the members of workers differ between nodes")
    assert [message.split()[0] for message in found.problems()] == ["no", "2", "the"]
