"""Tests for the page of `python -m sims run --html`, in a real browser."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from selenium.webdriver import ActionChains
from selenium.webdriver.support.ui import WebDriverWait

from gossipgroups.simulator.document import build
from gossipgroups.simulator.recording import MAX_FRAMES, Recording
from gossipgroups.simulator.summary import Traffic, summarise
from gossipgroups.simulator.views import Views
from sims.__main__ import main
from sims.report.run_page import run_page
from sims.run.simulate import Result
from tests.support.browser import WAIT, chromium, console_messages, emulate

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


def test_timeline_is_drawn_and_seeks(browser, page) -> None:
    visit(browser, page)
    timeline = browser.find_element("id", "timeline")
    browser.execute_script("arguments[0].scrollIntoView()", timeline)
    ActionChains(browser).move_to_element(timeline).click().perform()
    assert cells(browser)[0] == ("partitioned", "4")
    pixel = browser.execute_script(
        "const canvas = arguments[0];"
        "return [...canvas.getContext('2d').getImageData(canvas.width / 2, 40, 1, 1).data];",
        timeline,
    )
    assert "#{:02x}{:02x}{:02x}".format(*pixel) == browser.execute_script("return colour('partitioned')")


def test_animation_plays(browser, page) -> None:
    visit(browser, page, motion="no-preference")
    WebDriverWait(browser, WAIT, 0.02).until(lambda _: cells(browser) == [("correct", "6")] * 6)


@pytest.mark.parametrize("width", [360, 1100])
def test_200_nodes_are_legible(browser, tmp_path, width: int) -> None:
    # The layout needs no protocol, so script a recording instead of simulating 200 nodes.
    scenario = build({"nodes": 200, "zones": 3})
    traffic = Traffic(scenario)
    recording = Recording(scenario, traffic)
    for slot in range(200):
        recording.note(-scenario.warm_up, slot, "correct", 200)
    result = Result(1, "", summarise(scenario, Views(scenario), traffic), recording)
    (tmp_path / "run.html").write_text(run_page(scenario, result, [1]), "utf-8")
    visit(browser, (tmp_path / "run.html").as_uri(), width)
    assert cells(browser) == [("correct", "200")] * 200
    assert browser.execute_script("return document.documentElement.scrollWidth") <= width
    assert browser.execute_script(
        "return [...document.querySelectorAll('.zone span')]"
        ".every(cell => cell.scrollWidth <= cell.clientWidth)"
    )
    assert console_messages(browser) == []


def test_recording_is_bounded() -> None:
    scenario = build({"nodes": 1})
    recording = Recording(scenario, Traffic(scenario))
    for step in range(10 * MAX_FRAMES):
        recording.note(step * scenario.duration / (10 * MAX_FRAMES), 0, "stale", step)
    [track] = recording.json()["tracks"]
    assert len(track) <= MAX_FRAMES
    assert track[-1][2] == 10 * MAX_FRAMES - 1
