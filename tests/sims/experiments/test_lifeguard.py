"""Small-scale tests of the Lifeguard experiment."""

from dataclasses import replace

import pytest

from sims.experiments import lifeguard
from sims.experiments.experiment import Row, Scale
from sims.experiments.lifeguard import CONFIGURATIONS, Case
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

STALLING = Case("SWIM", lifeguard.ALPHA, stalled=6, stall=16.0, interval=0.5, seed=3)
"""Long enough that a stalled member's own suspicions expire."""


def _run(case: Case) -> Row:
    (row,) = lifeguard.run(replace(case, nodes=20, seconds=34.0))
    return row


@pytest.fixture(scope="module")
def rows() -> dict[str, Row]:
    return {name: _run(replace(STALLING, configuration=name)) for name in CONFIGURATIONS}


def test_stalls_cause_false_positives_in_plain_swim(rows: dict[str, Row]) -> None:
    assert (
        int(rows["SWIM"]["false_positives"] or 0) >= int(rows["SWIM"]["false_positives_at_healthy"] or 0) > 0
    )


def test_lifeguard_and_gossipgroups_reduce_false_positives(rows: dict[str, Row]) -> None:
    assert int(rows["Lifeguard"]["false_positives"] or 0) < int(rows["SWIM"]["false_positives"] or 0)
    assert int(rows["gossipgroups"]["false_positives"] or 0) <= 0.02 * int(
        rows["SWIM"]["false_positives"] or 0
    )


def test_run_is_deterministic(rows: dict[str, Row]) -> None:
    assert _run(STALLING) == rows["SWIM"]
    assert _run(replace(STALLING, seed=4)) != rows["SWIM"]


def test_only_long_stalls_are_detected() -> None:
    row = _run(Case("SWIM", 2.0, stalled=2, stall=30.0, interval=0.0, seed=1))
    assert row["first_detection"] is not None
    assert row["full_detection"] is not None
    assert 2.0 < float(row["first_detection"]) <= float(row["full_detection"]) < 30.0
    short = _run(Case("SWIM", 2.0, stalled=2, stall=1.0, interval=0.0, seed=1))
    assert short["first_detection"] is None


def test_undetected_stalls_count_as_infinite_detection_time(rows: dict[str, Row]) -> None:
    def shown(*times: float | None) -> object:
        stalls = [{**rows["SWIM"], "interval": 0.0, "full_detection": duration} for duration in times]
        return lifeguard.tables([*rows.values(), *stalls])[1].rows[0][2]

    assert shown(10.0, None, 30.0) == 30.0
    assert shown(10.0, None, None) is None


def test_all_configurations_get_the_same_stalls() -> None:
    cases = lifeguard.cases(Scale(quick=False, seed=7))
    stalls = {
        name: [
            (case.stalled, case.stall, case.interval, case.seed)
            for case in cases
            if case.configuration == name and case.alpha == lifeguard.ALPHA
        ]
        for name in CONFIGURATIONS
    }
    assert all(params == stalls["SWIM"] for params in stalls.values())
    assert {params[:2] for params in stalls["SWIM"] if params[2]} == {
        (count, stall) for count in lifeguard.STALLED for stall in lifeguard.DURATIONS
    }


def test_tables_and_plot(rows: dict[str, Row]) -> None:
    measured = list(rows.values())
    fractions, detection = lifeguard.tables(measured)
    assert [row[0] for row in fractions.rows] == list(CONFIGURATIONS)
    assert fractions.rows[0][1] == 100.0
    assert detection.rows[0][0] == "SWIM"
    figure = checked_plot(lifeguard.EXPERIMENT, measured)
    assert len(figure.axes) == 2
