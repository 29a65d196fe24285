"""Small-scale tests of the restarts experiment."""

import json
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossipgroups import Coordinator, MemberAlreadyJoined
from gossipgroups.protocol.registers import GroupRegister
from sims.experiments.experiment import ROWS, RUN, Row, Scale, read_rows
from sims.experiments.restarts import EXPERIMENT, LABELS, WORKER, Case, run
from sims.measures.gone import KINDS
from sims.measures.rows import number
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

NUMBER = 40


@pytest.fixture(scope="module")
def rows() -> list[Row]:
    return [row for gone in KINDS for row in run(Case(gone, NUMBER, restarts=1, seed=1))]


def test_restart_with_few_tombstones_gets_full_view_and_joins(rows: list[Row]) -> None:
    assert len(rows) == len(KINDS)
    for row in rows:
        assert (row["whole"], row["refused"], row["kept"]) == (1, None, 1)
        assert 0 < number(row, "open_s") < number(row, "join_s") < 1


def test_wrong_view_and_failed_join_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    join = Coordinator.join_group

    async def refuse(self: Coordinator, group: str, *, create: bool) -> bool:
        if self.member_id == WORKER:
            raise MemberAlreadyJoined(group, WORKER)
        return await join(self, group, create=create)

    monkeypatch.setattr(Coordinator, "join_group", refuse)
    monkeypatch.setitem(KINDS, "groups", lambda *_: iter([GroupRegister("unexpected", 1)]))
    (row,) = run(Case("groups", 1, restarts=1, seed=1))
    assert (row["whole"], row["refused"], row["kept"]) == (0, "MemberAlreadyJoined", 0)


def test_tables_and_plot(rows: list[Row]) -> None:
    (table,) = EXPERIMENT.tables(rows)
    assert [row[:5] for row in table.rows] == [(f"{NUMBER} {LABELS[gone]}", 1, 1, 0, 1) for gone in KINDS]
    drawing = checked_plot(EXPERIMENT, rows)
    (axes,) = drawing.axes
    assert len(axes.get_lines()) == len(KINDS)


@pytest.mark.parametrize("quick", [True, False])
def test_cases_include_a_baseline(quick: bool) -> None:
    cases = EXPERIMENT.cases(Scale(quick, 0))
    assert cases[0].number == 0
    assert {case.gone for case in cases} <= set(KINDS) == set(LABELS)


def test_options_set_the_cases_and_the_restarts(tmp_path: Path) -> None:
    options = "--amid groups 5 --amid machines 0 --restarts 1"
    arguments = [*options.split(), "--jobs", "1", "--out", str(tmp_path)]
    result = CliRunner().invoke(EXPERIMENT.command(), arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    rows = read_rows(tmp_path / "restarts" / ROWS)
    assert [(row["gone"], row["number"], row["restart"]) for row in rows] == [
        ("groups", 5, 0),
        ("machines", 0, 0),
    ]
    command = json.loads((tmp_path / "restarts" / RUN).read_text())["command"]
    assert command == f"python -m sims.experiments.restarts {options}"
