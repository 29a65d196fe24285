"""Tests for the report's contents and for its animation in a real browser.

Browser tests inspect only visible output, and every wait has a timeout.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from html.parser import HTMLParser
from itertools import pairwise
from pathlib import Path

import pytest
from click.testing import CliRunner
from selenium import webdriver
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.remote.webelement import WebElement
from selenium.webdriver.support.ui import Select, WebDriverWait

from gossipgroups.testing.sweep import Where
from sims.engine import Simulation
from sims.experiments import NAMES
from sims.experiments.experiment import RUN, TABLES, Scale
from sims.experiments.journal import CASES
from sims.report import __main__ as command
from sims.report.film import KINDS, LOST, Film
from sims.report.page import page
from sims.report.results import Found, Missing, find
from sims.report.scenario import FIRST_SIDE, LINE, NODES, Scenario, filmed
from tests.conftest import SEED_SHIFT, without_shift
from tests.support.browser import WAIT, chromium, console_messages, emulate
from tests.support.tiny_experiment import EXPERIMENT

pytestmark = pytest.mark.usefixtures("untraced")

ROOT = Path(__file__).parents[2]
SEED = 7


@pytest.fixture(scope="module")
def film() -> Film:
    return filmed(SEED)


# The recording.


def states_at(film: Film, time: int) -> dict[int, tuple[int, str, int, int]]:
    """Return each running node's state id, peer statuses, member count and convergence flag."""
    conditions = {node: what for at, node, what in film.conditions if at <= time}
    notes = {note[1]: note[2:] for note in film.held if note[0] <= time}
    return {node: note for node, note in notes.items() if conditions[node] != "down"}


def chapter(film: Film, start: str) -> int:
    """Return the start time of a chapter."""
    return next(at for at, title in film.chapters if title.startswith(start))


def test_recording_is_chronological(film: Film) -> None:
    for track in (film.chapters, film.sides, film.conditions, film.held, film.reported, film.datagrams):
        times = [note[0] for note in track]
        assert times, film.seed
        assert times == sorted(times), film.seed
        assert times[0] >= 0, film.seed
        assert times[-1] <= film.end + 1, film.seed
    assert all(arrives == LOST or sent < arrives for sent, arrives, *_ in film.datagrams)


def test_recording_omits_unchanged_states(film: Film) -> None:
    for node in range(NODES):
        notes = [note[2:] for note in film.held if note[1] == node]
        assert all(one != next_ for one, next_ in pairwise(notes)), film.nodes[node]


def test_recording_includes_every_datagram_kind(film: Film) -> None:
    kinds = Counter(KINDS[kind] for *_, kind in film.datagrams)
    assert all(kinds[kind] > 10 for kind in KINDS), kinds


def test_recording_shows_each_chapter(film: Film) -> None:
    stall, refute, part = (
        chapter(film, start) for start in ("node-4 stalls", "node-4 resumes", "The network p")
    )
    heal = chapter(film, "The network heals")
    assert all(note[1][7] == "d" for note in states_at(film, stall).values()), "the crash was not detected"
    others = {node: note for node, note in states_at(film, refute).items() if node != 3}
    assert all(note[1][3] == "s" for note in others.values()), "all peers should suspect the stalled node"
    assert all(note[1][3] == "a" for note in states_at(film, part).values()), "the suspicion was not refuted"
    assert not any(note[3][3] == "d" for note in film.held if note[0] < part), "stall caused a false death"
    partitioned = states_at(film, heal)
    one, other = (
        {note for node, note in partitioned.items() if (node < FIRST_SIDE) is side} for side in (True, False)
    )
    assert len(one) == len(other) == 1, "each side should converge to one state"
    assert one.isdisjoint(other)
    lost = [
        source
        for sent, arrives, source, target, _ in film.datagrams
        if arrives == LOST and part < sent < heal
    ]
    assert lost, "the partition should drop datagrams"
    final = set(states_at(film, film.end).values())
    # Eight members joined, one crashed, one left, and a ninth joined.
    assert {(note[1].replace("a", ""), note[2], note[3]) for note in final} == {("d", 7, 1)}
    assert len(final) == 1
    assert len(states_at(film, film.end)) == NODES - 1
    assert film.reported[-1][0] > heal, "no converged event was delivered after healing"


def test_recording_tracks_pauses_and_crashes(film: Film) -> None:
    course = {
        node: [what for _, subject, what in film.conditions if subject == node] for node in range(NODES)
    }
    assert course.pop(3) == ["up", "paused", "up"]
    assert course.pop(7) == ["up", "down"]
    assert all(states == ["up"] for states in course.values())


def test_recording_does_not_affect_the_run(film: Film) -> None:
    titles: list[str] = []
    simulation = Simulation(SEED, line=LINE)
    Scenario(simulation, titles.append).play()
    assert simulation.trace_hash == film.trace
    assert titles == [title for _, title in film.chapters]


def test_recording_is_deterministic(film: Film) -> None:
    code = f"from sims.report.scenario import filmed; print(filmed({SEED}).json())"
    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=ROOT,
        env=os.environ | {"PYTHONHASHSEED": "4711"},
        capture_output=True,
        text=True,
        timeout=300,
        check=True,
    )
    with without_shift():
        assert done.stdout.strip() == (filmed(SEED) if SEED_SHIFT else film).json()
    assert filmed(SEED + 1).trace != film.trace


# The results, the page and the document.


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
        # The script creates the legend's SVG shapes, so there are no self-closing tags here.
        if tag not in self.VOID:
            self._open.append(tag)

    def handle_endtag(self, tag: str) -> None:
        assert self._open.pop() == tag

    def handle_data(self, data: str) -> None:
        self.text += data


def test_page_lists_tables_plots_commands_and_missing_runs(found: list[Found], film: Film) -> None:
    text = page(found, [Missing("swim", "not run", "python -m sims.experiments.swim")], film)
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


def test_page_loads_no_external_resources(found: list[Found], film: Film) -> None:
    read = Elements(page(found, [], film))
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


def test_recording_cannot_close_its_script_element(film: Film) -> None:
    text = page([], [], replace(film, chapters=((0, "</script><b>"),)))
    assert "</script><b>" not in text
    record = text.partition('id="record">')[2].partition("</script>")[0]
    assert json.loads(record)["chapters"] == [[0, "</script><b>"]]


def test_command_writes_the_page(tmp_path: Path) -> None:
    out = tmp_path / "page.html"
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(out), "--seed", "3"])
    assert outcome.exit_code == 0, outcome.output
    assert f"{out}: 0 of {len(NAMES)} experiments" in outcome.stdout
    assert [line.partition(":")[0] for line in outcome.stderr.splitlines()] == list(NAMES)
    assert "12 nodes with seed 3" in out.read_text("utf-8")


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


# In a browser.


class Player:
    """Drives the report page in Chromium."""

    def __init__(self, browser: webdriver.Chrome, url: str) -> None:
        self.browser = browser
        self._url = url

    def open(self, motion: str = "no-preference", width: int = 1000, height: int = 1400) -> None:
        emulate(self.browser, width, height, prefers_reduced_motion=motion)
        self.browser.get(self._url)

    def find(self, name: str) -> WebElement:
        return self.browser.find_element("id", name)

    @property
    def time(self) -> int:
        """The time shown, in milliseconds."""
        match = re.fullmatch(r"(\d+)\.(\d\d) of \d+\.\d\d s", self.find("time").text)
        assert match, self.find("time").text
        return int(match[1]) * 1000 + int(match[2]) * 10

    @property
    def picture(self) -> str:
        """The canvas contents as a data URL."""
        return str(self.browser.execute_script("return document.getElementById('stage').toDataURL()"))

    @property
    def table(self) -> list[list[str]]:
        rows: list[list[str]] = self.browser.execute_script(
            "return [...document.querySelectorAll('#nodes tr')]"
            ".map((row) => [...row.cells].map((cell) => cell.textContent))"
        )
        return rows

    def wait_past(self, time: int) -> None:
        WebDriverWait(self.browser, WAIT, 0.02).until(lambda _: self.time > time, f"stuck at {self.time} ms")

    def frames(self, count: int = 10) -> None:
        """Wait for `count` animation frames."""
        self.browser.execute_async_script(
            "let left = arguments[0], done = arguments[1];"
            "(function next() { if (left-- > 0) requestAnimationFrame(next); else done(); })()",
            count,
        )

    def console_messages(self) -> list[str]:
        """Return the errors in the browser console."""
        return console_messages(self.browser)


@pytest.fixture(scope="module")
def player(film: Film, results: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Player]:
    folder = tmp_path_factory.mktemp("browser")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("sims.report.results.load", lambda name: EXPERIMENT)
        complete, missing = find(results, ["tiny", "absent"])
    (folder / "report.html").write_text(page(complete, missing, film), "utf-8")
    with chromium(folder / "profile") as browser:
        yield Player(browser, (folder / "report.html").as_uri())


def test_play_and_pause(player: Player) -> None:
    player.open(motion="reduce")
    button = player.find("play")
    player.frames()
    assert (button.text, player.time) == ("Play", 0), "reduced motion should disable autoplay"
    button.click()
    assert button.text == "Pause"
    player.wait_past(0)
    player.wait_past(player.time)
    button.click()
    time, picture = player.time, player.picture
    player.frames()
    assert (button.text, player.time, player.picture) == ("Play", time, picture)
    button.click()
    player.wait_past(time)
    assert player.console_messages() == []


def test_animation_plays_automatically(player: Player) -> None:
    player.open()
    assert player.find("play").text == "Pause"
    player.wait_past(0)
    assert player.console_messages() == []


def test_scrubber_shows_the_state_at_the_selected_time(player: Player, film: Film) -> None:
    player.open(motion="reduce")
    player.browser.find_element("css selector", "#table summary").click()
    blank = player.picture
    player.find("scrubber").click()  # at the midpoint
    time = int(str(player.find("scrubber").get_property("value")))
    assert abs(time - film.end / 2) <= film.end / 50
    assert player.time == time, "the displayed time should match the scrubber"
    assert player.picture != blank
    expected = shown(film, time)
    assert player.table == expected
    assert {row[4] for row in expected} != {str(NODES - 1)}, "the partition should be visible"
    title = [title for at, title in film.chapters if at <= time][-1]
    assert player.find("chapter").text == title
    running = [row for row in expected if row[2] != "–"]
    states = len({row[2] for row in running})
    assert player.find("facts").text.startswith(
        f"{len(running)} of {NODES} nodes are running, with {states} different state"
    )
    player.frames()
    assert player.time == time, "scrubbing should not start playback"
    assert player.console_messages() == []


def test_datagrams_move(player: Player, film: Film) -> None:
    changes = [note[0] for track in (film.held, film.reported, film.conditions, film.sides) for note in track]
    # Find a time with no recent state change and a datagram in flight that no node obscures.
    time = next(
        time
        for time in range(1000, film.end, 50)
        if not any(time - 1000 < change <= time + 50 for change in changes)
        and any(
            time + 50 < arrives and 0.3 < (time - sent) / (arrives - sent) < 0.7
            for sent, arrives, *_ in film.datagrams
        )
    )
    player.open(motion="reduce")
    scrubber = player.find("scrubber")
    player.browser.execute_script(
        "arguments[0].value = arguments[1]; arguments[0].dispatchEvent(new Event('input'))", scrubber, time
    )
    assert player.time == time
    picture = player.picture
    scrubber.send_keys(Keys.ARROW_RIGHT)
    assert player.time == time + 50
    assert player.picture != picture
    scrubber.send_keys(Keys.ARROW_LEFT)
    assert player.picture == picture, "rendering should depend only on the time"


def shown(film: Film, time: int) -> list[list[str]]:
    """Return the expected state table at `time`."""
    states = states_at(film, time)
    conditions = {node: what for at, node, what in film.conditions if at <= time}
    return [
        [name, conditions[node], *(_cells(*states[node]) if node in states else ["–"] * 6)]
        for node, name in enumerate(film.nodes)
    ]


def _cells(state: int, statuses: str, members: int, settled: int) -> list[str]:
    return [
        str(state),
        str(members),
        *(str(statuses.count(letter)) for letter in "asd"),
        "yes" if settled else "no",
    ]


def test_player_is_operable_by_keyboard(player: Player, film: Film) -> None:
    player.open(motion="reduce")
    scrubber, stage = player.find("scrubber"), player.find("stage")
    scrubber.send_keys(Keys.END)
    assert player.time >= film.end - 50
    scrubber.send_keys(Keys.HOME, Keys.ARROW_RIGHT, Keys.ARROW_RIGHT)
    assert player.time == 100
    stage.send_keys(Keys.ARROW_RIGHT)
    assert player.time == 200
    stage.send_keys(Keys.SPACE)
    player.wait_past(200)
    stage.send_keys(Keys.SPACE)
    assert player.find("play").text == "Play"
    chapters = player.find("chapters").find_elements("tag name", "button")
    assert len(chapters) == len(film.chapters)
    chapters[4].send_keys(Keys.ENTER)
    assert abs(player.time - film.chapters[4][0]) < 10
    assert chapters[4].get_attribute("aria-current") == "step"
    assert chapters[0].get_attribute("aria-current") is None
    assert player.console_messages() == []


def test_playback_stops_at_the_end_and_can_restart(player: Player, film: Film) -> None:
    player.open(motion="reduce")
    Select(player.find("speed")).select_by_visible_text("4")
    player.find("scrubber").send_keys(Keys.END, Keys.ARROW_LEFT)
    assert player.time < film.end
    player.find("play").click()
    WebDriverWait(player.browser, WAIT, 0.02).until(lambda _: player.find("play").text == "Play")
    assert abs(player.time - film.end) < 10
    player.find("play").click()
    WebDriverWait(player.browser, WAIT, 0.02).until(lambda _: 0 < player.time < film.end - 1000)
    assert player.console_messages() == []


@pytest.mark.parametrize("width", [360, 1000])
def test_page_fits_the_viewport(player: Player, width: int) -> None:
    player.open(motion="reduce", width=width, height=740)
    assert player.browser.execute_script("return document.documentElement.scrollWidth") <= width
    assert player.browser.execute_script("return document.querySelector('img.plot').naturalWidth") > 0
    stage = player.find("stage").size
    assert stage["width"] == stage["height"] > 300
    for button in player.browser.find_elements("css selector", "#controls button, #controls select"):
        assert button.size["height"] >= 44, "touch target is too small"
    assert player.console_messages() == []


def test_missing_output_folder_is_rejected_early(tmp_path: Path) -> None:
    out = tmp_path / "absent" / "report.html"
    outcome = CliRunner().invoke(command.main, ["--results", str(tmp_path), "--out", str(out)])
    assert outcome.exit_code == 2
    assert "does not exist" in outcome.output
