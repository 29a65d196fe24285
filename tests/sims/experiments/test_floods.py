"""The floods experiment sees whether changes keep up."""

import pytest

from sims.experiments import floods
from sims.experiments.ablation.mechanisms import MECHANISMS
from sims.experiments.ablation.stubs import replaced
from tests.sims.experiments.plots import checked_plot


@pytest.mark.long
@pytest.mark.harness
def test_delays_grow_without_the_gate():
    case, gate = floods.Case(4, 800, 1, 1000, 1.5, seed=1), MECHANISMS["flood-gate"]
    rows = floods.run(case)
    with replaced(gate.target, gate.stub):
        rows += floods.run(case)
    assert rows[0]["p99_s"] < 1 < rows[1]["p99_s"]
    assert floods.tables(rows)[0].rows[0][:5] == (4, 800, 1000, 1500, 0)
    assert len(checked_plot(floods.EXPERIMENT, rows).axes[0].lines) == 2
