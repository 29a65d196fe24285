"""The quick form of the deployment experiment, and the same run with the costs of a large cluster."""

from __future__ import annotations

import pytest

from sims.experiments.ablation.deployments import SHORT_REPLIES, SLOW_MERGES
from sims.experiments.deployment import EXPERIMENT, cases, run
from sims.experiments.deployment.cluster import Case, Deployment
from sims.experiments.experiment import Scale
from sims.measures.quantile import quantile

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]


def test_quick_form_meets_the_goal(tmp_path):
    (case,) = cases(Scale(quick=True, seed=0))
    (row,) = run(case)
    assert 0 < row["p50, s"] <= 0.25
    assert row["p99, s"] <= 1.5
    assert row["unconverged or missing"] == row["false deaths"] == row["failed starts"] == 0
    assert EXPERIMENT.tables([row])[0].rows[0][:2] == (case.nodes, case.rate)
    EXPERIMENT.save_plot([row], tmp_path / "plot.svg")


def test_callbacks_keep_up_with_overlapping_downloads():
    deployment = Deployment(Case(40, 12, 2.5, 0.01, 0.0, 0), SHORT_REPLIES, SLOW_MERGES)
    deployment.run()
    assert quantile(deployment.delays, 0.99) <= 1.5
    assert deployment.missing == deployment.counts["unconverged"] == deployment.counts["failed starts"] == 0
