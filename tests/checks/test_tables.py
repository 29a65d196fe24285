"""Marked tables of the manual are replaced by those that their task has printed."""

import click
import pytest

from checks.tables import MARKED_TABLE, filled, output_of
from checks.task import OUTPUT, RESULTS
from checks.tasks import TASKS
from sims.calling import cost, faults
from sims.experiments.experiment import TABLES
from tests.checks.support import ROOT, write

OLD = "| a | b |\n| --- | --- |\n| 1 | 2 |\n"
NEW = "| a | b |\n| :-- | --: |\n| 3 | 4 |\n| 5 | 6 |\n"
PAGE = f"{OLD}\n<!-- output of bench -->\n\n{{}}\nText.\n"


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_only_the_marked_table_is_replaced():
    assert filled(PAGE.format(OLD)) == PAGE.format(OLD)
    write(OUTPUT / "bench.log", f"$ bench\n| other |\n| --- |\n\n**Title**\n\n{NEW}\nA note.\n")
    assert filled(PAGE.format(OLD)) == PAGE.format(NEW)


def test_table_of_the_tuning_experiment_comes_from_its_results():
    page = PAGE.replace("bench", "experiment-tuning")
    write(OUTPUT / "experiment-tuning.log", "a  b\n3  4\n")
    write(RESULTS / "tuning" / TABLES, NEW)
    assert filled(page.format(OLD)) == page.format(NEW)


def test_output_without_the_table_is_an_error():
    write(OUTPUT / "bench.log", "| a |\n| --- |\n")
    with pytest.raises(click.ClickException, match="cannot find a table"):
        filled(PAGE.format(OLD))


def test_marked_tables_have_the_headers_that_their_task_prints():
    tables = [cost.table({}, 1, 1), faults.table({}, "2.6", 1, 1)]
    write(OUTPUT / "benchmark-calling.log", "\n".join(table.markdown() for table in tables))
    (publisher,) = (task for task in TASKS if task.name == "tables")
    for path in (ROOT / "docs").rglob("*.md"):
        page = path.read_text("utf-8")
        names = [match["task"] for match in MARKED_TABLE.finditer(page)]
        assert len(names) == page.count("<!-- output of "), f"{path.name}: a marker has no table after it"
        assert set(names) <= {task.name for task in TASKS if task.published_by == "tables"}
        logs = [str(output_of(name)) for name in names]
        assert publisher.select_inputs(logs) == logs, "new output must outdate the tables"
        filled(page)
