"""Repeated runs of an experiment, and the ranges in their tables."""

import pytest

from sims.experiments import churn, floods, lifeguard, updates
from sims.experiments.experiment import Scale, count_runs
from sims.experiments.runs import by_run, ranged


@pytest.mark.parametrize("module", [churn, floods, lifeguard, updates])
def test_each_run_repeats_every_condition_with_seeds_of_its_own(module):
    once = module.cases(Scale(quick=False, seed=7))
    thrice = module.cases(Scale(quick=False, seed=7, options={"runs": 3}))
    assert count_runs(thrice) == [3, 3]
    assert len(set(thrice)) == 3 * len(once)
    first, second, third = by_run([{"seed": case.seed} for case in thrice])
    assert [row["seed"] for row in first] == [case.seed for case in once]
    assert len(second) == len(third) == len(once)


@pytest.mark.parametrize(
    ("figures", "cell"),
    [
        ([], None),
        ([None], None),
        ([2.5], 2.5),
        ([1.0001, 1.0002, 1.0003], 1.0002),
        ([3.0, None, 1.0, 1500.0], "3 (1 to 1,500)"),
    ],
)
def test_range_is_shown_only_if_the_runs_differ_visibly(figures, cell):
    assert ranged(figures) == cell


def test_churn_keeps_the_runs_of_each_variant_apart():
    same = {"nodes": 8, "loss": "0%", "rate": 1.0, "changes": 5, "events": 40, "unconverged": 0, "bytes": 500}
    rows = [
        {**same, "hold_back": hold_back, "seed": seed, "p50_s": seconds, "p99_s": 1}
        for hold_back, times in ((1.0, (0.5, 0.6, 0.4)), (0.0, (0.01, 0.03, 0.02)))
        for seed, seconds in zip((0, 1000, 2000), times, strict=True)
    ]
    (table,) = churn.tables(rows)
    assert table.rows == ((8, "0%", 1.0, 5, "20 (10 to 30)", "500 (400 to 600)", 1000, 1000, 0, 0, 0.5, 0.5),)
    assert "medians of 3 runs" in table.note
