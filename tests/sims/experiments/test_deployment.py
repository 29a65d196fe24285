"""The quick form of the deployment experiment, and the same run with the costs of a large cluster."""

import pytest
from click.testing import CliRunner

from sims.experiments.ablation.deployments import SHORT_REPLIES, SLOW_MERGES
from sims.experiments.deployment import EXPERIMENT, cases, run
from sims.experiments.deployment.cluster import Case, Deployment
from sims.experiments.experiment import ROWS, Scale, read_rows
from sims.measures.quantile import quantile
from tests.sims.experiments.plots import checked_plot

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]


def test_quick_form_meets_the_goal(tmp_path):
    (case,) = cases(Scale(quick=True, seed=0))
    (row,) = run(case)
    assert 0 < row["p50, s"] <= 0.25
    assert row["p99, s"] <= 1.5
    assert row["unconverged or missing"] == row["false deaths"] == row["failed starts"] == 0
    assert EXPERIMENT.tables([row])[0].rows[0][:2] == (case.nodes, case.rate)
    checked_plot(EXPERIMENT, [row])
    EXPERIMENT.save_plot([row], tmp_path / "plot.svg")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"nodes": 500}, (500, 6.0, 5, 3, 3)),
        ({"nodes": 500, "seconds": 2.0}, (500, 2.0, 2, 1, 1)),
        ({"seconds": 12.0}, (2000, 12.0, 10, 6, 3)),
    ],
)
def test_options_scale_the_case_with_faults(options, expected):
    (case,) = cases(Scale(quick=False, seed=0, options=options))
    assert (case.nodes, case.seconds, case.kills, case.lost_machines, case.replaced_seeds) == expected


def test_command_repeats_the_smallest_case_and_refuses_one_without_an_observer(tmp_path):
    def invoke(nodes):
        options = ["--nodes", nodes, "--seconds", "0.1", "--runs", "2", "--jobs", "1", "--out", str(tmp_path)]
        return CliRunner().invoke(EXPERIMENT.command(), options)

    assert "raise --nodes above 5" in invoke("5").output
    assert invoke("6").exit_code == 0
    assert [(row["nodes"], row["seed"]) for row in read_rows(tmp_path / "deployment" / ROWS)] == [
        (6, 0),
        (6, 1000),
    ]


def test_callbacks_keep_up_with_overlapping_downloads():
    deployment = Deployment(Case(40, 12, 2.5, 0.01, 0.0, 0), SHORT_REPLIES, SLOW_MERGES)
    deployment.run()
    assert quantile(deployment.delays, 0.99) <= 1.5
    assert deployment.missing == deployment.counts["unconverged"] == deployment.counts["failed starts"] == 0


def test_crashes_and_replaced_seeds_are_reported_to_every_observer():
    deployment = Deployment(Case(20, 2, 3.0, 0.01, 0.0, 0, kills=2, lost_machines=1, replaced_seeds=3))
    old_seeds = list(deployment.seeds)
    deployment.run()
    observers = 20 - 6 - 2 - 1 - 3
    assert len(deployment.delays) == 2 * (6 + 3) * observers
    assert (len(deployment.kill_delays), len(deployment.loss_delays)) == (2 * observers, observers)
    assert not deployment.failed
    assert deployment.missing == deployment.counts["failed starts"] == 0
    assert not any(seed.is_up for seed in old_seeds)
    assert all(seed.is_up for seed in deployment.seeds)
