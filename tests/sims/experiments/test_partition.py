"""Small-scale tests of the partition experiment."""

from typing import Any

import pytest

from sims.engine import Simulation, address_of
from sims.experiments import partition
from sims.experiments.partition import EXPERIMENT, Case, run
from sims.measures.cluster import is_whole, make_whole, start_nodes
from sims.measures.rows import number
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

SMALL: dict[str, Any] = {"smallest": 8, "largest": 10, "longest": 30.0}


def test_partitions_heal_without_false_leaves() -> None:
    rows = [row for seed in range(3) for row in run(Case(seed, **SMALL))]
    print(rows)
    assert any(row["parted"] for row in rows), "no node was declared dead on any side"
    assert all(number(row, "changes") > 0 for row in rows)
    assert all(0 < number(row, "equal_s") <= number(row, "settled_s") < 15 for row in rows)
    assert not any(row["false_leaves"] for row in rows)
    table = EXPERIMENT.tables(rows)[0]
    assert table.rows[-1][:2] == ("all", "3 of 3")
    checked_plot(EXPERIMENT, rows)


@pytest.mark.parametrize("seed", [105, 225, 275])
def test_stale_suspicions_cause_no_false_leaves_after_healing(seed: int) -> None:
    # Regression: nodes combined one side's suspicion with another side's death report.
    (row,) = run(Case(seed))
    assert row["false_leaves"] == 0


def test_run_is_deterministic() -> None:
    assert run(Case(5, **SMALL)) == run(Case(5, **SMALL))


def test_unhealed_partition_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partition, "LIMIT", 2.0)
    monkeypatch.setattr("gossipgroups.testing.medium.Medium.mend", lambda medium: None)
    (row,) = run(Case(1, **SMALL))
    assert row["equal_s"] is None
    assert row["settled_s"] is None
    assert EXPERIMENT.tables([row])[0].rows[-1][1] == "0 of 1"


def test_full_convergence_requires_an_exact_live_set() -> None:
    simulation = Simulation(1)
    processes = start_nodes(simulation, 4)
    assert not is_whole(processes)
    make_whole(simulation)
    assert is_whole(processes)
    simulation.start(address_of(9), seeds=[address_of(0)])
    simulation.advance(1.0)
    assert not is_whole(processes), "the extra live node was not noticed"
