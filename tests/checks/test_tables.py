"""Marked tables of the manual are replaced by those that their task has printed."""

import click
import pytest

from checks.tables import MARKED_TABLE, filled
from checks.task import OUTPUT
from checks.tasks import TASKS
from sims.calling import cost, faults
from tests.checks.support import ROOT, write

OLD = "| a | b |\n| --- | --- |\n| 1 | 2 |\n"
NEW = "| a | b |\n| :-- | --: |\n| 3 | 4 |\n| 5 | 6 |\n"
PAGE = f"{OLD}\n<!-- output of bench -->\n\n{{}}\nText.\n"


def test_only_the_marked_table_is_replaced(tmp_path):
    assert filled(PAGE.format(OLD), tmp_path) == PAGE.format(OLD)
    write(tmp_path / "bench.log", f"$ bench\n| other |\n| --- |\n\n**Title**\n\n{NEW}\nA note.\n")
    assert filled(PAGE.format(OLD), tmp_path) == PAGE.format(NEW)


def test_output_without_the_table_is_an_error(tmp_path):
    write(tmp_path / "bench.log", "| a |\n| --- |\n")
    with pytest.raises(click.ClickException, match="cannot find a table"):
        filled(PAGE.format(OLD), tmp_path)


def test_marked_tables_have_the_headers_that_their_task_prints(tmp_path):
    tables = [cost.table({}, 1, 1), faults.table({}, "2.6", 1, 1)]
    write(tmp_path / "benchmark-calling.log", "\n".join(table.markdown() for table in tables))
    (publisher,) = (task for task in TASKS if task.name == "tables")
    for path in (ROOT / "docs").rglob("*.md"):
        page = path.read_text("utf-8")
        names = [match["task"] for match in MARKED_TABLE.finditer(page)]
        assert len(names) == page.count("<!-- output of "), f"{path.name}: a marker has no table after it"
        assert set(names) <= {task.name for task in TASKS if task.published_by == "tables"}
        logs = [f"{OUTPUT}/{name}.log" for name in names]
        assert publisher.select_inputs(logs) == logs, "new output must outdate the tables"
        filled(page, tmp_path)
