"""Tests for the report's page and documents."""

import re
import shutil
from dataclasses import replace
from html.parser import HTMLParser
from pathlib import Path

import pytest
from click.testing import CliRunner

from gossipgroups.testing.sweep import Where
from sims.experiments import NAMES
from sims.experiments.experiment import RUN, TABLES, Scale
from sims.experiments.journal import CASES
from sims.report import __main__ as command
from sims.report.page import page
from sims.report.results import Found, Missing, find
from tests.support.browser import chromium, console_messages, emulate
from tests.support.tiny_experiment import EXPERIMENT

pytestmark = pytest.mark.usefixtures("untraced")


@pytest.fixture(scope="module")
def results(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A results folder with one complete run."""
    folder = tmp_path_factory.mktemp("results")
    EXPERIMENT.carry_out(Scale(quick=True, seed=1), Where(), folder / "tiny")
    return folder


@pytest.fixture
def found(results: Path, monkeypatch: pytest.MonkeyPatch) -> list[Found]:
    monkeypatch.setattr("sims.report.results.load", lambda name: replace(EXPERIMENT, name=name))
    return find(results, ["tiny"])[0]


def test_find_distinguishes_complete_interrupted_and_absent_runs(
    results: Path, found: list[Found], tmp_path: Path
) -> None:
    shutil.copytree(results / "tiny", tmp_path / "broken")
    (tmp_path / "broken" / RUN).rename(tmp_path / "broken" / CASES)
    shutil.copytree(results / "tiny", tmp_path / "whole")
    complete, missing = find(tmp_path, ["whole", "broken", "absent"])
    assert [result.experiment.name for result in complete] == ["whole"]
    assert missing == [
        Missing("broken", "interrupted", f"python -m sims.experiments.broken --out {tmp_path}"),
        Missing("absent", "not run", f"python -m sims.experiments.absent --out {tmp_path}"),
    ]
    assert complete[0].command == "python -m sims.experiments.tiny --quick --seed 1"
    assert re.fullmatch(
        r"gossipgroups [^,]+(, commit [\w.-]+)?, CPython \S+, 6 cases \(3 runs per condition\), \d+ seconds",
        complete[0].facts,
    )


@pytest.mark.parametrize("damage", ["{}", "no json", "[]"])
def test_unreadable_run_is_named_in_the_error(
    found: list[Found], results: Path, tmp_path: Path, damage: str
) -> None:
    shutil.copytree(results / "tiny", tmp_path / "tiny")
    (tmp_path / "tiny" / RUN).write_text(damage)
    (tmp_path / "tiny").rename(tmp_path / NAMES[0])
    out = tmp_path / "page.html"
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(out)])
    assert not out.exists()
    assert outcome.exit_code == 1
    assert f"cannot read the results in {tmp_path / NAMES[0]}" in outcome.output
    assert f"Run it again: python -m sims.experiments.{NAMES[0]}" in outcome.output


@pytest.mark.parametrize("damage", ["", "no table\n", "**Title**\n\n| a |\n| --: |\n| 1 | 2 |\n"])
def test_damaged_tables_of_a_removed_experiment_are_named(results: Path, tmp_path: Path, damage: str) -> None:
    shutil.copytree(results / "tiny", tmp_path / "lossy")
    (tmp_path / "lossy" / TABLES).write_text(damage)
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(tmp_path / "page")])
    assert outcome.exit_code == 1
    assert f"cannot read the results in {tmp_path / 'lossy'}" in outcome.output
    assert "Run it again" not in outcome.output


@pytest.mark.parametrize("markers", ["", "<!-- tables: lossy -->\n<!-- end -->\n"])
def test_removed_experiment_needs_no_markers_but_fills_them(results, tmp_path, markers):
    shutil.copytree(results / "tiny", tmp_path / "lossy")
    document = tmp_path / "results.md"
    document.write_text(markers)
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--document", str(document)])
    assert outcome.exit_code == 0, outcome.output
    assert ((results / "tiny" / TABLES).read_text("utf-8") in document.read_text("utf-8")) == bool(markers)


class Elements(HTMLParser):
    """Collects a page's elements and text, and checks that every element is closed."""

    VOID = frozenset({"meta", "link", "br", "img", "input"})

    def __init__(self, text: str) -> None:
        super().__init__()
        self.elements: list[tuple[str, dict[str, str | None]]] = []
        self.text = ""
        self._open: list[str] = []
        self.feed(text)
        self.close()
        assert self._open == []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.elements.append((tag, dict(attrs)))
        if tag not in self.VOID:
            self._open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


def test_page_lists_tables_plots_commands_and_missing_runs(found: list[Found]) -> None:
    text = page(found, [Missing("swim", "not run", "python -m sims.experiments.swim")])
    read = Elements(text)
    for part in (
        "Start <at once>",
        "A note.",
        "A start <small>",
        "Second paragraph.",
        "Compared with: nobody & nothing",
        "python -m sims.experiments.tiny --quick --seed 1",
        "CPython",
        "swim, not run",
        "python -m sims.experiments.swim",
    ):
        assert part in read.text, part
    ids = [attributes["id"] for _, attributes in read.elements if "id" in attributes]
    assert len(ids) == len(set(ids))
    plots = [attributes["src"] or "" for tag, attributes in read.elements if tag == "img"]
    assert [plot.partition(",")[0] for plot in plots] == ["data:image/svg+xml;base64"]


def test_page_loads_no_external_resources(found: list[Found]) -> None:
    read = Elements(page(found, []))
    for tag, attributes in read.elements:
        for name in ("src", "href", "srcset", "data", "action", "poster"):
            value = attributes.get(name) or "#"
            assert value.startswith(("data:", "#")), f"<{tag} {name}={value}>"
    policies = [
        attrs["content"]
        for tag, attrs in read.elements
        if attrs.get("http-equiv") == "Content-Security-Policy"
    ]
    assert len(policies) == 1
    assert "default-src 'none'" in str(policies[0])


def test_command_writes_the_page(tmp_path: Path) -> None:
    out = tmp_path / "page.html"
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(out)])
    assert outcome.exit_code == 0, outcome.output
    assert f"{out}: 0 of {len(NAMES)} experiments" in outcome.stdout
    assert [line.partition(":")[0] for line in outcome.stderr.splitlines()] == list(NAMES)
    assert "swim, not run" in out.read_text("utf-8")


def test_command_fills_the_document(
    found: list[Found], results: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    name = NAMES[0]
    shutil.copytree(results / "tiny", tmp_path / name)
    document = tmp_path / "results.md"
    frame = (
        "# Head\n\nBefore.\n\n<!-- tables: {} -->\n{}<!-- end -->\n\nAfter.\n\n"
        "<!-- tables: rapid -->\nold\n<!-- end -->\n"
    )
    document.write_text(frame.format(name, "old\n"), "utf-8")
    arguments = ["--results", str(tmp_path), "--document", str(document)]
    for _ in range(2):  # the second time changes nothing
        outcome = CliRunner().invoke(command.main, arguments)
        assert outcome.exit_code == 0, outcome.output
        part = (
            f"\n```sh\n{found[0].command}\n```\n\n{found[0].facts}.\n\n"
            f"{(tmp_path / name / 'tables.md').read_text('utf-8').strip()}\n\n"
        )
        assert document.read_text("utf-8") == frame.format(name, part)
        assert list(tmp_path.glob("*.html")) == []


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("", "no markers for"),
        ("<!-- tables: swim -->\n", "unbalanced"),
        ("<!-- end -->\n<!-- tables: swim -->\n", "unbalanced"),
        ("<!-- tables: swim -->\n<!-- tables: rapid -->\n<!-- end -->\n<!-- end -->\n", "unbalanced"),
    ],
)
def test_document_with_invalid_markers_is_left_unchanged(
    found: list[Found], results: Path, tmp_path: Path, text: str, complaint: str
) -> None:
    shutil.copytree(results / "tiny", tmp_path / "swim")
    document = tmp_path / "results.md"
    document.write_text(text)
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--document", str(document)])
    assert outcome.exit_code == 1
    assert complaint in outcome.output
    assert document.read_text() == text


def test_tables_go_to_an_experiments_own_page_unless_the_document_has_its_markers(found, results, tmp_path):
    document, pages = tmp_path / "manual.md", tmp_path / "manual"
    pages.mkdir()
    empty = {name: f"<!-- tables: {name} -->\n<!-- end -->\n" for name in ("swim", "rapid")}
    document.write_text(empty["swim"], "utf-8")
    for name, markers in empty.items():
        shutil.copytree(results / "tiny", tmp_path / name)
        (pages / f"{name}.md").write_text(markers, "utf-8")
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--document", str(document)])
    assert outcome.exit_code == 0, outcome.output
    assert found[0].command in document.read_text("utf-8")
    assert found[0].command in (pages / "rapid.md").read_text("utf-8")
    assert (pages / "swim.md").read_text("utf-8") == empty["swim"]


def test_page_without_markers_leaves_the_other_pages_unchanged(found, results, tmp_path):
    document, pages = tmp_path / "manual.md", tmp_path / "manual"
    pages.mkdir()
    document.touch()
    texts = {"swim": "<!-- tables: swim -->\n<!-- end -->\n", "rapid": ""}
    for name, text in texts.items():
        shutil.copytree(results / "tiny", tmp_path / name)
        (pages / f"{name}.md").write_text(text, "utf-8")
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--document", str(document)])
    assert "no markers for rapid" in outcome.output
    assert {name: (pages / f"{name}.md").read_text("utf-8") for name in texts} == texts


def test_page_fits_a_narrow_viewport(found: list[Found], tmp_path: Path) -> None:
    (tmp_path / "report.html").write_text(page(found, []), "utf-8")
    with chromium(tmp_path / "profile") as browser:
        emulate(browser, 360, 740)
        browser.get((tmp_path / "report.html").as_uri())
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 360
        assert browser.execute_script("return document.querySelector('img.plot').naturalWidth") > 0
        assert console_messages(browser) == []


def test_missing_output_folder_is_rejected_early(tmp_path: Path) -> None:
    out = tmp_path / "absent" / "report.html"
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(out)])
    assert outcome.exit_code == 2
    assert "does not exist" in outcome.output
