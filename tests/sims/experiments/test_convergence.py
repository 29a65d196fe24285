"""Small-scale tests of the convergence experiment."""

from collections.abc import Iterable

import pytest

from sims.experiments.convergence import BAD, EXPERIMENT, Case, run
from sims.experiments.experiment import Row, Scale
from sims.measures.rows import number
from sims.measures.settling import NAMES, RULES, SETTLED
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

BAD_CASE = Case(nodes=8, loss=0.0, one_bad=True, changes=10, seed=4)
LOSSLESS_CASE = Case(nodes=8, loss=0.0, one_bad=False, changes=2, seed=1)


def total(rows: Iterable[Row], rule: str, column: str) -> float:
    return sum(number(row, column) for row in rows if row["rule"] == rule)


def test_only_timer_based_rules_declare_convergence_early_with_a_lossy_node() -> None:
    rows = run(BAD_CASE)
    assert {row["rule"] for row in rows} == set(NAMES)
    assert total(rows, SETTLED, "early") == 0, BAD_CASE
    assert total(rows, SETTLED, "said") >= 10 * 7, BAD_CASE
    for since_heard in (False, True):
        names = [rule.name for rule in RULES if rule.since_heard == since_heard]
        assert sum(total(rows, name, "early") for name in names) > 0, (BAD_CASE, names)
    assert total(rows, SETTLED, "unlearnt") > 0, "the lossy node missed no change, so the test proves nothing"


def test_lossless_convergence_is_fastest_and_has_bounded_traffic() -> None:
    rows = run(LOSSLESS_CASE)
    for change in range(LOSSLESS_CASE.changes):
        last = {row["rule"]: number(row, "last_s") for row in rows if row["change"] == change}
        assert last[SETTLED] == min(last.values()), (LOSSLESS_CASE, last)
        assert last[SETTLED] < 0.1, (LOSSLESS_CASE, last)
    for row in rows:
        assert row["early"] == 0
        assert row["said"] == LOSSLESS_CASE.nodes
        assert (row["bytes"] is None) == (row["rule"] != SETTLED)
        if row["bytes"] is not None:
            # Seven of eight nodes receive the update, and bitmaps travel up and down the tree, sometimes in
            # the same datagram. Half of the nodes gossip to one extra peer.
            assert 2.5 * 7 / 8 <= number(row, "datagrams") <= 3 * 7 / 8 + 1, (LOSSLESS_CASE, row)


def test_measured_delays_match_each_rule() -> None:
    rows = run(LOSSLESS_CASE)
    for rule in RULES:
        for row in rows:
            if row["rule"] == rule.name:
                learnt = number(row, "learnt_s")
                expected = rule.wait(LOSSLESS_CASE.nodes, 0.2)
                slack = 0.2 if rule.since_heard else 0.0
                assert expected <= number(row, "last_s") <= expected + learnt + slack + 1e-6, (rule, row)


def test_tables_and_plot() -> None:
    rows = [
        *run(LOSSLESS_CASE),
        *run(Case(nodes=8, loss=0.05, one_bad=False, changes=1, seed=1)),
        *run(BAD_CASE),
    ]
    times, rules = EXPERIMENT.tables(rows)
    assert [row[:3] for row in times.rows] == [(8, "0% loss", 2), (8, "5% loss", 1), (8, BAD, 10)]
    assert len(rules.rows) == 3 * len(NAMES)
    drawing = checked_plot(EXPERIMENT, rows)
    assert [len(axes.get_lines()) for axes in drawing.axes] == [3, 3]


@pytest.mark.parametrize("quick", [True, False])
def test_cases_cover_all_conditions(quick: bool) -> None:
    conditions = {case.condition for case in EXPERIMENT.cases(Scale(quick, 0))}
    assert conditions == {"0% loss", "5% loss", "25% loss", BAD}
