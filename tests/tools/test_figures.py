"""The manual's tables are replaced by those that their commands print."""

import re
import shutil

import click
import pytest
from click.testing import CliRunner

from sims.calling import faults
from sims.experiments import NAMES, load
from sims.interfaces import rows
from sims.interfaces.subjects import SECTIONS
from sims.report import document
from sims.report.document import names_in, page_of
from sims.report.results import Found
from sims.tables import Table
from tests.tools import figures
from tests.tools.conftest import ROOT
from tests.tools.figures import INDEX, MARKED_TABLE, MEASUREMENTS, filled, published_arguments

OLD = "| a | b |\n| --- | --- |\n| 1 | 2 |\n"
NEW = "| a | b |\n| :-- | --: |\n| 3 | 4 |\n| 5 | 6 |\n"
PAGE = f"{OLD}\n<!-- output of other -->\n\n{OLD}\n<!-- output of bench -->\n\n{{}}\nText.\n"


def test_only_the_table_with_the_marker_is_replaced():
    output = f"| other |\n| --- |\n\n**Title**\n\n{NEW}\nA note.\n"
    assert filled(PAGE.format(OLD), "bench", output) == PAGE.format(NEW)


def test_output_without_the_table_is_an_error():
    with pytest.raises(click.ClickException, match="cannot find a table"):
        filled(PAGE.format(OLD), "bench", "| a |\n| --- |\n")


def test_each_marker_has_a_table_and_a_measurement():
    row = rows.Row("what", rows.CPU, [1], "baseline", [1])
    tables = {
        "calling": [faults.table({}, "2.6", 1, 1)],
        "features": [rows.table(SECTIONS[name], [row]) for name in figures.FEATURES],
        "interfaces": [rows.table(SECTIONS["summary"], [row])],
    }
    names = []
    for path in (ROOT / "docs").rglob("*.md"):
        page = path.read_text("utf-8")
        marked = [match["name"] for match in MARKED_TABLE.finditer(page)]
        assert len(marked) == page.count("<!-- output of "), f"{path.name}: a marker has no table after it"
        names += marked
        for name, printed in tables.items():
            filled(page, name, "\n".join(table.markdown() for table in printed))
    assert set(names) == MEASUREMENTS.keys()


@pytest.mark.parametrize("name", NAMES)
def test_experiment_has_its_own_page_with_a_valid_command(name):
    page = page_of(ROOT / INDEX, name)
    assert names_in(page.read_text("utf-8")) == [name]
    module, *arguments = published_arguments(name, page)
    assert module == f"sims.experiments.{name}"
    load(name).command().make_context(name, [*arguments, "--out", "results"])


def test_index_links_every_page_of_results():
    index = (ROOT / INDEX).read_text("utf-8")
    pages = [page.name for page in (ROOT / "docs" / "results").glob("*.md")]
    assert pages
    assert [page for page in pages if f"](results/{page})" not in index] == []


@pytest.mark.harness
def test_experiment_rewrites_only_its_own_section(tmp_path, monkeypatch):
    shutil.copytree(ROOT / "docs", tmp_path / "docs")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = "python -m sims.experiments.floods"
    page = page_of(INDEX, "floods")
    old = page.read_text("utf-8").replace(command, f"{command} --quick")
    page.write_text(old, "utf-8")
    assert CliRunner().invoke(figures.main, ["floods"], catch_exceptions=False).exit_code == 0
    new = page.read_text("utf-8")
    before, _, rest = old.partition("<!-- tables: floods -->")
    assert new != old
    assert new.startswith(before)
    assert new.endswith(rest.partition("<!-- end -->")[2])
    assert published_arguments("floods", page) == ["sims.experiments.floods", "--quick"]


def test_marker_selects_one_table():
    tables = tuple(Table(title, ("column",), ((1,),)) for title in ("First", "Second"))
    found = Found(load("swim"), "command", "facts", tables, b"")
    page = "<!-- tables: swim, only {} -->\n<!-- end -->\n"
    assert re.findall(r"\*\*(.*)\*\*", document.filled(page.format(2), [found])) == ["Second"]
    with pytest.raises(click.ClickException, match="from 1 to 2"):
        document.filled(page.format(3), [found])
