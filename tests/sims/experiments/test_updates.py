"""Small-scale tests of the capability updates experiment."""

from statistics import median

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.batching.gate import ChangeGate
from gossipgroups.protocol.batching.schedule import SMALL_CLUSTER_SPEEDUP
from sims.experiments.experiment import Row, Scale
from sims.experiments.updates import EXPERIMENT, GROUP, Case, run
from sims.measures.rows import number
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")


@pytest.fixture(scope="module")
def rows() -> list[Row]:
    """Results without updates and with frequent updates."""
    return [
        row for rate in (0.0, 5.0) for row in run(Case(nodes=16, loss=0.0, rate=rate, seconds=6.0, seed=1))
    ]


def test_updates_delay_joins_and_leaves_by_less_than_half_a_batch(rows: list[Row]) -> None:
    quiet, busy = rows
    # One run has too few changes for a stable median.
    more = [run(Case(nodes=16, loss=0.0, rate=5.0, seconds=6.0, seed=seed))[0] for seed in (2, 3)]
    assert {row["untold"] for row in (quiet, busy, *more)} == {0}
    delay = median(number(row, "p50_s") for row in (busy, *more)) - number(quiet, "p50_s")
    assert delay < Config.lan().gossip_interval / SMALL_CLUSTER_SPEEDUP / 2


def test_joins_and_leaves_that_are_batched_count_their_wait(monkeypatch) -> None:
    monkeypatch.setattr(ChangeGate, "holds", lambda self, now, scope=None: scope == GROUP and now % 1 < 0.8)
    monkeypatch.setattr(ChangeGate, "deadline", lambda self, now: now + 0.05)
    (row,) = run(Case(nodes=3, loss=0.0, rate=0.0, seconds=4.0, seed=1))
    assert row["untold"] == 0
    assert number(row, "p90_s") > 0.3


def test_capability_updates_cost_less_than_one_datagram_each(rows: list[Row]) -> None:
    quiet, busy = rows
    assert number(busy, "datagrams") - number(quiet, "datagrams") < 16 * 5


def test_remote_capabilities_are_at_most_a_few_batches_old(rows: list[Row]) -> None:
    _, busy = rows
    assert 0 < number(busy, "age_p50_s") < number(busy, "age_p99_s") < 1.0


def test_tables_and_plot(rows: list[Row]) -> None:
    (table,) = EXPERIMENT.tables(rows)
    assert [row[:3] for row in table.rows] == [(16, "0%", 0.0), (16, "0%", 5.0)]
    assert table.rows[0][-1] is None
    drawing = checked_plot(EXPERIMENT, rows)
    assert [len(axes.get_lines()) for axes in drawing.axes] == [1, 1]


def test_each_cluster_is_also_measured_without_updates() -> None:
    for quick in (True, False):
        cases = EXPERIMENT.cases(Scale(quick, 0))
        assert {(case.nodes, case.loss) for case in cases} == {
            (case.nodes, case.loss) for case in cases if not case.rate
        }
