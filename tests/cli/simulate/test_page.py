"""Tests for the page of a simulated run or a failed schedule, in a real browser."""

import json
import re
import sys

import pytest
from click.testing import CliRunner
from selenium.webdriver import ActionChains
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.ui import WebDriverWait

from gossipgroups.cli.commands import gossipgroups
from gossipgroups.cli.simulate.document import build
from gossipgroups.cli.simulate.recording import MAX_FRAMES, Recording
from gossipgroups.cli.simulate.result import Raised, Result
from gossipgroups.cli.simulate.run_page import run_page
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.testing.history import (
    Failure,
    Fault,
    History,
    JobChange,
    JobName,
    ProcessChange,
    ViewChange,
)
from gossipgroups.testing.page.history import history_page
from gossipgroups.testing.page.lanes import Lanes
from sims.__main__ import main
from tests.support.browser import WAIT, chromium, console_messages, emulate

pytestmark = pytest.mark.long
MARKUP = "</script><img src=x>$seed"


@pytest.fixture(scope="module")
def browser(tmp_path_factory):
    with chromium(tmp_path_factory.mktemp("profile")) as browser:
        yield browser


@pytest.fixture(scope="module")
def page(tmp_path_factory):
    file = tmp_path_factory.mktemp("page") / "run.html"
    flags = ["--nodes", "6", "--zones", f"a,b,{MARKUP}", "--cut", f"{MARKUP}:30s", "--kill", "node1"]
    assert CliRunner().invoke(main, ["run", *flags, "--html", str(file)]).exit_code == 0
    return file.as_uri()


def visit(browser, url, width=1100, motion="reduce"):
    emulate(browser, width, 900, prefers_reduced_motion=motion)
    browser.get(url)


def cells(browser):
    script = (
        "return [...document.querySelectorAll('.zone span')].map(cell => [cell.className, cell.textContent])"
    )
    return [tuple(cell) for cell in browser.execute_script(script)]


def seek(browser, seconds):
    browser.execute_script(
        "find('scrubber').value = film.origin + arguments[0];"
        "find('scrubber').dispatchEvent(new Event('input'))",
        1000 * seconds,
    )


def test_nodes_show_their_views_at_the_selected_time(browser, page) -> None:
    visit(browser, page)
    seek(browser, 5)
    assert cells(browser) == [("correct", "6")] * 6
    seek(browser, 10)
    assert cells(browser) == [("stale", "6")] * 6
    seek(browser, 39)
    assert cells(browser) == [("partitioned", "4")] * 4 + [("partitioned", "2")] * 2
    seek(browser, 80)
    assert cells(browser) == [("down", "×")] + [("correct", "5")] * 5
    assert console_messages(browser) == []


def test_names_stay_text(browser, page) -> None:
    visit(browser, page)
    assert browser.find_elements("css selector", "img") == []
    assert browser.find_elements("css selector", ".zone h3")[2].text == MARKUP
    assert MARKUP in browser.find_element("id", "summary").text
    assert MARKUP in browser.find_element("id", "chapters").text


def test_unprintable_characters_are_escaped():
    name = "a\u202e\u2067\x1b"
    job = JobName(name, name, None)
    entries = [
        ProcessChange(0, name, "started"),
        ViewChange(0, name, name, name, name, "joined", True),
        JobChange(0, name, job, 0, "started"),
        JobChange(0, name, JobName(name, name, 4), 0, "started", key=name),
        Failure(1, name, name),
    ]
    scenario = build({"nodes": 2})
    summary = summarise(scenario, Views(scenario), Traffic(scenario))
    result = Result(1, "", {name: summary}, recording=Recording(scenario, Traffic(scenario)))
    result.exceptions, result.exception_count = [Raised(1, 0, "node1", name)], 1
    for html in (
        history_page(History((name,), entries, 0, 1, 0, {name: name}, {}), name),
        run_page(scenario, result, [1], name),
    ):
        record = json.loads(re.search(r'id="record"[^>]*>(.*?)</script>', html)[1])
        assert r"a\u202e\u2067\x1b" in html
        assert not set(name[1:]) & set(html + json.dumps(record, ensure_ascii=False))


def test_timeline_is_drawn_and_seeks(browser, page) -> None:
    visit(browser, page)
    timeline = browser.find_element("id", "timeline")
    browser.execute_script("arguments[0].scrollIntoView()", timeline)
    ActionChains(browser).move_to_element(timeline).click().perform()
    assert cells(browser)[0] == ("partitioned", "4")
    pixel = browser.execute_script(
        "const canvas = arguments[0];"
        "return [...canvas.getContext('2d').getImageData(canvas.width / 2, 60, 1, 1).data];",
        timeline,
    )
    assert "#{:02x}{:02x}{:02x}".format(*pixel) == browser.execute_script("return colour('partitioned')")


def test_animation_plays(browser, page) -> None:
    visit(browser, page, motion="no-preference")
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: cells(browser) == [("correct", "6")] * 6)


def shown_time(browser):
    """Return the milliseconds since the start of the recording."""
    return int(browser.find_element("id", "scrubber").get_property("value"))


def wait_for_frames(browser):
    browser.execute_async_script(
        "let left = 10, done = arguments[0];"
        "(function next() { if (left-- > 0) requestAnimationFrame(next); else done(); })()"
    )


def test_play_and_pause(browser, page) -> None:
    visit(browser, page)
    button = browser.find_element("id", "play")
    wait_for_frames(browser)
    assert (button.text, shown_time(browser)) == ("Play", 0), "reduced motion should disable autoplay"
    button.click()
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: shown_time(browser) > 0)
    assert button.text == "Pause"
    button.click()
    paused_at = shown_time(browser)
    wait_for_frames(browser)
    assert (button.text, shown_time(browser)) == ("Play", paused_at)


def test_player_is_operable_by_keyboard(browser, page) -> None:
    visit(browser, page)
    stage = browser.find_element("id", "stage")
    stage.send_keys(Keys.END, Keys.HOME, Keys.ARROW_RIGHT, Keys.ARROW_RIGHT, Keys.ARROW_LEFT)
    assert shown_time(browser) == 100
    stage.send_keys(Keys.SPACE)
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: shown_time(browser) > 100)
    stage.send_keys(Keys.SPACE)
    assert browser.find_element("id", "play").text == "Play"
    *earlier, last = browser.find_elements("css selector", "#chapters button")
    last.send_keys(Keys.ENTER)
    assert shown_time(browser) == pytest.approx(
        browser.execute_script("return film.chapters.at(-1)[0]"), abs=10
    )
    assert last.get_attribute("aria-current") == "step"
    assert earlier[0].get_attribute("aria-current") is None
    assert console_messages(browser) == []


def test_playback_stops_at_the_end_and_can_restart(browser, page) -> None:
    visit(browser, page)
    end, button = browser.execute_script("return film.end"), browser.find_element("id", "play")
    browser.find_element("id", "stage").send_keys(Keys.END, Keys.ARROW_LEFT)
    button.click()
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: button.text == "Play")
    assert shown_time(browser) == pytest.approx(end, abs=10)
    button.click()
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: 0 < shown_time(browser) < end - 1000)


@pytest.mark.parametrize("width", [360, 1100])
def test_200_nodes_are_legible(browser, tmp_path, width: int) -> None:
    # The layout needs no protocol, so script a recording instead of simulating 200 nodes.
    scenario = build({"nodes": 200, "zones": 3})
    traffic = Traffic(scenario)
    recording = Recording(scenario, traffic)
    for slot in range(200):
        recording.note(-scenario.warm_up, slot, "correct", 200)
    result = Result(1, "", {"workers": summarise(scenario, Views(scenario), traffic)}, recording)
    (tmp_path / "run.html").write_text(run_page(scenario, result, [1]), "utf-8")
    visit(browser, (tmp_path / "run.html").as_uri(), width)
    assert cells(browser) == [("correct", "200")] * 200
    assert browser.execute_script("return document.documentElement.scrollWidth") <= width
    assert browser.execute_script(
        "return [...document.querySelectorAll('.zone span')]"
        ".every(cell => cell.scrollWidth <= cell.clientWidth)"
    )
    assert console_messages(browser) == []


RECORD_TEXTS = """
    window.texts = [];
    CanvasRenderingContext2D.prototype.fillText = function (text) { texts.push([this.canvas.id, text]); };
"""


@pytest.mark.parametrize(("nodes", "zones", "shards"), [(8, 1, 8), (24, 3, 1024)])
def test_phone_shows_the_names_of_rows_and_owners_and_the_recovery_time(
    browser, tmp_path, nodes, zones, shards
):
    scenario = build({"nodes": nodes, "zones": zones})
    names, lanes, traffic = [f"node{slot + 1}" for slot in range(nodes)], Lanes(), Traffic(scenario)
    for shard in range(shards):
        lanes.add(JobChange(0, names[shard * nodes // shards], JobName("g", "", shards), shard, "started"))
    recording = Recording(scenario, traffic, lanes=lanes)
    views = Views(scenario)
    views.set_running(-scenario.warm_up, 0, is_running=True)
    result = Result(1, "", {"workers": summarise(scenario, views, traffic)}, recording)
    (tmp_path / "run.html").write_text(run_page(scenario, result, [1]), "utf-8")
    visit(browser, (tmp_path / "run.html").as_uri())
    browser.execute_script(RECORD_TEXTS)
    emulate(browser, 360, 900)  # redraws the charts
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: browser.execute_script("return texts.length"))
    texts = browser.execute_script("return texts")
    for canvas in ("timeline", ""):
        assert set(names) <= {text for drawn_on, text in texts if drawn_on == canvas}, canvas
    recovery = browser.find_element("xpath", "//th[starts-with(., 'reco')]").rect
    assert recovery["x"] + recovery["width"] <= 360 - 16


def test_recording_is_bounded() -> None:
    scenario = build({"nodes": 1})
    recording = Recording(scenario, Traffic(scenario))
    for step in range(10 * MAX_FRAMES):
        recording.note(step * scenario.duration / (10 * MAX_FRAMES), 0, "stale", step)
    [track] = recording.json()["tracks"]
    assert len(track) <= MAX_FRAMES
    assert track[-1][2] == 10 * MAX_FRAMES - 1


def test_evictions_are_in_the_table(browser, page) -> None:
    visit(browser, page)
    rows = browser.find_elements("css selector", "#summary tr")
    last_cells = [row.find_elements("css selector", "*")[-1].text for row in rows]
    assert last_cells[0] == "live members that it dropped"
    assert last_cells[3:] == ["4 (node1-2, node4-5)", "2 (node3, node6)", "0"]
    assert browser.execute_script("return find('summary').scrollWidth <= find('summary').clientWidth")
    assert not browser.find_element("id", "shards").is_displayed()


def test_report_names_the_cut_nodes_and_has_the_peak_of_its_chart(browser, tmp_path) -> None:
    flags = "simulate --nodes 3 --shards 8 --majority --cut 1:14s@1s --duration 20s --html"
    assert CliRunner().invoke(gossipgroups, [*flags.split(), str(tmp_path / "run.html")]).exit_code == 0
    visit(browser, (tmp_path / "run.html").as_uri())
    rows = browser.execute_script(
        "return [...document.querySelector('tbody').rows].map(row => [...row.cells].map(td => td.innerText))"
    )
    assert rows[2][:2] == ["at 1 s: cut 1 node for 14 s (node3)", "affected"]
    assert "cut 1 node for 14 s (node3)" in browser.find_element("id", "chapters").text
    browser.execute_script(
        "window.labels = []; find('timeline').getContext('2d').fillText = (text) => labels.push(text)"
    )
    emulate(browser, 900, 900)  # redraws the chart
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: browser.execute_script("return labels.length"))
    top = browser.execute_script("return labels[labels.findIndex(text => text.startsWith('kB/s')) + 1]")
    assert top == max((row[-3] for row in rows), key=float)


def lane_colours(browser, section: int, seconds: float) -> list[str]:
    """Return the colour of each pixel row of a section's lanes at a time."""
    script = """
        const [section, seconds] = arguments, canvas = document.querySelectorAll('.job canvas')[section];
        const shown = now, cursorAt = (time) => {
          find('scrubber').value = time;
          find('scrubber').dispatchEvent(new Event('input'));
          return parseFloat(canvas.nextSibling.style.left) + 1;
        };
        const x = cursorAt(film.origin + 1000 * seconds);
        cursorAt(shown);
        const copy = new OffscreenCanvas(1, canvas.height - 42).getContext('2d');
        copy.drawImage(canvas, -Math.floor(x), -16);
        return [...copy.getImageData(0, 0, 1, copy.canvas.height).data];"""
    data = browser.execute_script(script, section, seconds)
    return [f"#{bytes(data[at : at + 3]).hex()}" for at in range(0, len(data), 4) if data[at + 3] == 255]


def test_lanes_show_owners_and_overlap(browser, tmp_path) -> None:
    flags = f"simulate --nodes 3 --shards 48 --cut 1:40s@1s --duration 45s --html {tmp_path}/run.html"
    result = CliRunner().invoke(gossipgroups, [*flags.split(), "--set", "doubt_timeout=0"])
    assert result.exit_code == 0
    visit(browser, (tmp_path / "run.html").as_uri())
    sentence = re.search("48 shard.* at once.*", result.stdout)[0]
    assert sentence in browser.find_element("css selector", "#summary > .warning:first-child").text
    assert len(set(lane_colours(browser, 0, -5))) == 3
    assert set(lane_colours(browser, 0, 38)) == {browser.execute_script("return colour('overlap')")}
    seek(browser, 38)
    assert browser.find_element("css selector", ".job summary").text.endswith("0 idle, 48 overlapping")
    canvas = browser.find_element("css selector", ".job canvas")
    browser.execute_script("arguments[0].scrollIntoView()", canvas)
    ActionChains(browser).move_to_element(canvas).perform()
    assert re.fullmatch(r"shard 2\d at \S+ s: node\d( and node\d)?", canvas.get_attribute("title"))
    assert console_messages(browser) == []


def test_page_shows_missed_ticks_and_whole_names_of_jobs_and_keys(browser, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    flags = "simulate --nodes 2 --kill all:21s@11s --duration 44s --program"
    arguments = [
        *flags.split(),
        "tests.cli.simulate.agents:with_ticks_and_keys",
        "--html",
        f"{tmp_path}/run.html",
    ]
    assert CliRunner().invoke(gossipgroups, arguments).exit_code == 0
    visit(browser, (tmp_path / "run.html").as_uri())
    seek(browser, 44)
    assert [summary.text for summary in browser.find_elements("css selector", ".job summary")] == [
        "job 'tenants' of 'readers', 10 keys at 44.0 s: 0 idle, 0 overlapping",
        "periodic job 'report-of-the-whole-day' of 'readers' until 44.0 s: 13 due, 5 missed, 0 repeated",
    ]
    completed, missed, gap = browser.execute_script("return ['alive', 'text', 'gap'].map(colour)")
    assert [lane_colours(browser, 1, time)[-1] for time in (5.2, 15.2)] == [completed, missed]
    assert gap not in lane_colours(browser, 1, 8)
    browser.execute_script(RECORD_TEXTS)
    emulate(browser, 360, 900)  # redraws the charts
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: browser.execute_script("return texts.length"))
    assert {f"tenant-{number}" for number in range(10)} <= {
        text for _, text in browser.execute_script("return texts")
    }
    assert console_messages(browser) == []


@pytest.mark.parametrize("width", [360, 1100])
def test_history_with_thousands_of_shards_shows_short_gaps_and_overlaps(
    browser, tmp_path, width: int
) -> None:
    hosts = ("a", MARKUP)
    jobs = (JobName("g", "first", 1024), JobName("g", "second", 1024), JobName("g", MARKUP, None))
    entries = [
        *(ProcessChange(0, host, "started") for host in hosts),
        *(ViewChange(0, host, host, "g", member, "joined", True) for host in hosts for member in hosts),
        *(JobChange(0, "a", job, shard, "started") for job in jobs for shard in range(job.shards or 1)),
        JobChange(20, MARKUP, jobs[0], 3, "started"),
        *(JobChange(20.001, host, jobs[0], 3, "ended") for host in hosts),
        JobChange(20.002, "a", jobs[0], 3, "started"),
        JobChange(50, "a", jobs[0], 700, "ended"),
        JobChange(50.001, MARKUP, jobs[0], 700, "started"),
        Fault(60, MARKUP),
        ProcessChange(60, MARKUP, "crashed"),
        JobChange(60, MARKUP, jobs[0], 700, "ended", "crashed"),
        Failure(99, None, MARKUP),
    ]
    history = History(hosts, entries, 5, 99, 0, {host: host for host in hosts}, {})
    (tmp_path / "run.html").write_text(history_page(history, MARKUP), "utf-8")
    visit(browser, (tmp_path / "run.html").as_uri(), width, motion="no-preference")
    assert browser.execute_script("return [now, find('play').textContent]") == [99_000, "Play"]
    assert browser.find_element("css selector", "h1 + p").text.startswith(MARKUP)
    assert browser.execute_script("return document.documentElement.scrollWidth") <= width
    assert browser.find_elements("css selector", "img") == []
    overlap = browser.execute_script("return colour('overlap')")
    assert any(lane_colours(browser, 0, 15 + step / 20)[3] == overlap for step in range(-5, 6))
    gap = browser.execute_script("return colour('gap')")
    around = [lane_colours(browser, 0, 45 + step / 10).count(gap) for step in range(-4, 5)]
    assert (max(around), lane_colours(browser, 0, 30).count(gap)) == (1, 0)
    seek(browser, 70)
    assert cells(browser) == [("stale", "2"), ("down", "×")]
    first, second, _ = browser.find_elements("css selector", ".job summary")
    assert first.text.endswith("1 idle, 0 overlapping")
    second.click()
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: len(lane_colours(browser, 1, 30)) == 1024)
    assert console_messages(browser) == []
