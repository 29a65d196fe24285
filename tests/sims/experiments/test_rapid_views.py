"""Tests of `sims.experiments.rapid --views`, scaled down to eight nodes."""

import pytest

from sims.experiments.experiment import Scale
from sims.experiments.rapid import EXPERIMENT, VIEWS_SCENARIO
from sims.experiments.rapid.scenarios import Case
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")


def measure(watched: float):
    rows = EXPERIMENT.run(Case(VIEWS_SCENARIO, nodes=8, seed=0, watched=watched, faulty=2, has_group=True))
    views, traffic = EXPERIMENT.tables(rows)
    return rows, dict(zip(views.columns, views.rows[0], strict=True)), traffic


def test_only_case_has_the_size_of_the_paper() -> None:
    (case,) = EXPERIMENT.cases(Scale(quick=False, seed=0, options={"views": True}))
    assert (case.scenario, case.nodes, case.faulty, case.has_group) == ("machines crash", 1000, 10, True)


def test_views_and_traffic_are_reported() -> None:
    rows, views, traffic = measure(15.0)
    assert views["first removal, s"] <= views["all ten known to all, s"] <= views["last leave callback, s"]
    assert 1 <= views["views per node: median"] <= views["max"] <= views["callback batches: max"] <= 2
    assert views["unconverged leaves"] == views["false removals"] == 0
    assert traffic.rows[-1][:2] == (VIEWS_SCENARIO, 8)
    drawing = checked_plot(EXPERIMENT, rows)
    assert [axes.get_title() for axes in drawing.axes] == [VIEWS_SCENARIO]


def test_missing_leaves_give_no_time() -> None:
    _, views, _ = measure(1.0)
    assert (views["last leave callback, s"], views["max"]) == (None, 0)
