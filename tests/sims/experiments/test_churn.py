"""Small-scale tests of the churn experiment."""

from dataclasses import replace

import pytest

from sims.experiments.churn import EXPERIMENT, HOLD_BACK, Case, run
from sims.experiments.experiment import Row, Scale
from sims.measures.rows import number
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

IMMEDIATE = Case(nodes=8, loss=0.05, rate=60.0, hold_back=0.0, seconds=4.0, seed=2)
DEFERRED = replace(IMMEDIATE, hold_back=HOLD_BACK)


@pytest.fixture(scope="module")
def rows() -> list[Row]:
    return [*run(IMMEDIATE), *run(DEFERRED)]


def test_both_variants_make_and_report_the_same_changes(rows: list[Row]) -> None:
    immediate, deferred = rows
    assert immediate["changes"] == deferred["changes"]
    assert 150 < number(immediate, "changes") < 350
    assert immediate["untold"] == deferred["untold"] == 0


def test_deferral_reduces_unconverged_events(rows: list[Row]) -> None:
    immediate, deferred = rows
    assert immediate["held_s"] == 0
    assert 0 < number(deferred, "held_s") < HOLD_BACK
    # At this rate and loss a member changes again before its last change is reported.
    assert number(immediate, "unconverged") > number(deferred, "unconverged")


def test_all_changes_converge_at_a_low_rate() -> None:
    (row,) = run(Case(nodes=8, loss=0.0, rate=1.0, hold_back=0.0, seconds=8.0, seed=2))
    assert row["unconverged"] == 0
    # Each node reports every change, plus the creation of the group.
    assert row["events"] == 8 * (number(row, "changes") + 1)
    assert 0 < number(row, "p50_s") <= number(row, "p99_s") < 0.1


def test_tables_and_plot(rows: list[Row]) -> None:
    (table,) = EXPERIMENT.tables(rows)
    assert [row[:3] for row in table.rows] == [(8, "5%", 60.0)]
    drawing = checked_plot(EXPERIMENT, rows)
    assert [len(axes.get_lines()) for axes in drawing.axes] == [2, 2]


@pytest.mark.parametrize("quick", [True, False])
def test_every_case_runs_with_and_without_deferral(quick: bool) -> None:
    cases = EXPERIMENT.cases(Scale(quick, 0))
    held = {replace(case, hold_back=0.0) for case in cases if case.hold_back}
    assert held == {case for case in cases if not case.hold_back}
