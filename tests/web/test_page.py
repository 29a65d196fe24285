"""The live page in Chromium, and the server of `gossipgroups node --http`."""

import json
import logging
import re
import signal
import socket
import time
from collections.abc import Iterator
from datetime import datetime
from urllib.parse import urlsplit

import httpx
import pytest
from selenium import webdriver
from selenium.webdriver.support.ui import WebDriverWait

import gossipgroups as gg
from gossipgroups.formatting.text import printable
from gossipgroups.protocol.stats import Votes
from gossipgroups.runtime.call_counts import MAX_RECENT, OUTCOMES
from tests.support.browser import WAIT, chromium, console_messages, emulate
from tests.support.commands import ESCAPES, IN_A_TERMINAL, running
from tests.support.proxy import reverse_proxy
from tests.support.waiting import address_of, free_port, wait_until
from tests.web.calls import client_of, join, named_in_query
from tests.web.serving import a_coordinator, get, serving

pytestmark = pytest.mark.usefixtures("untraced")

HTML = "<img src=x onerror=alert(1)><script>alert(1)</script>"


# The page.


@pytest.fixture(scope="module")
def shared_browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    with chromium(tmp_path_factory.mktemp("browser")) as found:
        yield found


@pytest.fixture
def browser(shared_browser: webdriver.Chrome) -> Iterator[webdriver.Chrome]:
    yield shared_browser
    # A page that stays open keeps reconnecting, and its errors would appear in the next test's console.
    shared_browser.get("about:blank")
    console_messages(shared_browser)


def wait_for_text(browser: webdriver.Chrome, where: str, *texts: str) -> None:
    """Wait until the element with id `where` contains all of `texts`."""

    def text() -> str:
        return str(browser.execute_script("return document.getElementById(arguments[0]).textContent", where))

    WebDriverWait(browser, WAIT, 0.02).until(
        lambda _: all(item in text() for item in texts), f"{texts}: {text()}"
    )


def is_dimmed(browser: webdriver.Chrome) -> bool:
    return float(browser.find_element("id", "data").value_of_css_property("opacity")) < 1


@pytest.mark.long
def test_page_updates_as_members_join_and_leave(browser: webdriver.Chrome) -> None:
    with a_coordinator("host-1") as one, serving(one) as url:
        emulate(browser, 1000, 800)
        browser.get(url)
        wait_for_text(browser, "connection", "live")
        wait_for_text(browser, "groups", "No groups.")
        browser.execute_script("window.isTheSamePage = true")
        with a_coordinator("host-2", one) as two:
            two.join_group("workers", {"slots": 4}, create=True).get(WAIT)
            wait_for_text(browser, "groups", "workers", "1 member", "host-2", '{"slots":4}')
            wait_for_text(browser, "nodes", "host-1", "host-2", str(address_of(two)))
            wait_for_text(browser, "history", "workers: host-2 joined")
            wait_for_text(browser, "convergence", "half within")
            assert browser.title == "2 alive – page"
        wait_for_text(browser, "groups", "workers", "0 members")
        wait_for_text(browser, "history", "workers: host-2 is gone (left)", "node host-2 left")
        wait_for_text(browser, "earlier-title", "1 node has left")
        assert browser.execute_script("return window.isTheSamePage"), "the page must not reload"
        assert console_messages(browser) == []


@pytest.mark.long
def test_node_that_crashed_and_later_left_is_not_dead(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        browser.get(url)
        seeds = ("--seeds", str(address_of(one)), "--cluster", "page", "--preset", "local")
        command = ("node", "--json", "--member-id", "w1", *seeds)
        with running(*command):
            wait_for_text(browser, "nodes", "w1")
            killed_at = time.time()
        wait_for_text(browser, "nodes", "dead since")
        shown = browser.execute_script("return document.querySelector('#nodes time').dateTime")
        assert killed_at - 1 <= datetime.fromisoformat(shown).timestamp() <= time.time()
        with running(*command) as restarted:
            wait_for_text(browser, "nodes", "1 earlier failure")
            restarted.stop(signal.SIGTERM)
        wait_for_text(browser, "gone", "w1", "left at", "1 earlier failure")
        assert browser.title == "1 alive – page"
        assert len(browser.find_elements("css selector", ".nodes li")) == 2


@pytest.mark.long
def test_capabilities_are_shown_as_they_were_published(browser):
    capabilities = {"id": 1234567890123456789, "2": [1.0, 2**64 - 1], "1": "é  b"}
    with a_coordinator("host-1") as one, serving(one) as url:
        one.join_group("workers", capabilities, create=True).get(WAIT)
        browser.get(url)
        wait_for_text(browser, "groups", "host-1")
        shown = browser.execute_script("return document.querySelector('#groups code').innerText")
        published = one.get_member_capabilities("workers", "host-1").get(WAIT)
        assert repr(json.loads(shown)) == repr(published)
        assert json.loads(shown) == capabilities


@pytest.mark.long
def test_page_and_metrics_show_a_busy_member(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        seeds = ("--seeds", str(address_of(one)), "--cluster", "page", "--preset", "local")
        with running("node", "--json", "--member-id", "host-2", "--group", "workers", *seeds) as two:
            two.event("OperationDone", operation="join")
            browser.get(url)
            two.popen.send_signal(signal.SIGSTOP)
            try:
                wait_for_text(browser, "groups", "host-2busy")
                wait_for_text(browser, "nodes", "busy")
                assert "gossipgroups_busy_nodes 1.0" in get(f"{url}metrics").text
            finally:
                two.popen.send_signal(signal.SIGCONT)


@pytest.mark.long
def test_page_shows_which_member_runs_each_job(browser):
    with a_coordinator("host-1") as one, serving(one) as url, a_coordinator("host-2", one) as two:
        browser.get(url)
        wait_for_text(browser, "groups", "No groups.")
        assert not browser.find_element("id", "jobs-section").is_displayed()
        for coordinator in (one, two):
            coordinator.join_group("workers", create=True).get(WAIT)
        gg.start_shards(one, "workers", 8, lambda shard, stop: stop.wait(), key="queue")
        wait_for_text(browser, "jobs", "workers / queue 8 of 8 shards", "host-1running shards 0-7")
        assert browser.find_element("id", "jobs-title").text == "Jobs"
        assert "running shards 0-7" not in browser.find_element("id", "jobs").text, "a job takes one row"
        browser.execute_script("const row = document.querySelector('.job summary'); row.focus(); row.click()")
        gg.start_shards(two, "workers", 8, lambda shard, stop: stop.wait(), key="queue")
        gg.start_in_one(two, "workers", lambda stop: None, key="lease", majority=gg.Majority(of=3))
        wait_for_text(browser, "jobs", "host-1running shards 0-3", "host-2running shards 4-7")
        wait_for_text(browser, "jobs", "host-1: 4 shards, host-2: 4 shards")
        wait_for_text(browser, "history", "workers / queue: shard", "moved from host-1 to host-2")
        wait_for_text(browser, "jobs", "lease not running, majority 2 of 3", "needs 2 votes")
        wait_for_text(browser, "jobs-summary", "1 needs attention")
        assert "running shards 4-7" in browser.find_element("id", "jobs").text, (
            "an open row survives a redraw"
        )
        assert "queue" in browser.execute_script("return document.activeElement.closest('.job').textContent")
        for path in ("members", "metrics"):
            assert "gossipgroups.claims" not in get(url + path).text
        assert "gossipgroups_groups 1.0" in get(f"{url}metrics").text
        assert "gossipgroups.claims" not in browser.find_element("tag name", "main").text
        assert console_messages(browser) == []


IS_IN_VIEW = """
    const element = document.querySelector(arguments[0]), box = element.getBoundingClientRect();
    const topmost = document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2);
    const isOnTop = element.contains(topmost);
    return isOnTop && box.top >= 0 && box.right <= innerWidth && element.scrollWidth <= element.clientWidth;
"""


@pytest.mark.long
def test_badge_and_a_job_s_warning_stay_visible_at_any_width(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        for number in range(10):
            one.join_group(f"group-{number}", create=True).get(WAIT)
        gg.start_in_one(one, "group-0", lambda stop: None, majority=gg.Majority(of=3))
        browser.get(url)
        wait_for_text(browser, "jobs", "needs 2 votes")
        for width in (320, 360, 640, 641, 1200):
            emulate(browser, width, 500)
            browser.execute_script("document.getElementById('jobs').scrollIntoView({block: 'center'})")
            assert browser.execute_script("return scrollY") > 100
            for selector in ("#connection", ".job summary > :nth-child(2)", ".job summary > :last-child"):
                assert browser.execute_script(IS_IN_VIEW, selector), (width, selector)


@pytest.mark.long
def test_abridged_move_can_be_opened_and_stays_open(browser, monkeypatch):
    monkeypatch.setattr("gossipgroups.jobs.text.MAX_RANGES", 0)
    with a_coordinator("host-1") as one, serving(one) as url:
        one.join_group("workers", create=True).get(WAIT)
        browser.get(url)
        wait_for_text(browser, "groups", "host-1")
        gg.start_shards(one, "workers", 2, lambda shard, stop: stop.wait())
        wait_for_text(browser, "history", "more started on host-1")
        wait_for_text(browser, "jobs", "host-1running shards 0-1")
        browser.execute_script("document.querySelector('#history summary').click()")
        one.create_group("later").get(WAIT)
        wait_for_text(browser, "history", "later")
        opened = browser.execute_script("return document.querySelector('#history [open] div').innerText")
        assert re.fullmatch(r"shards? [01](-1)?", opened)


@pytest.mark.long
def test_page_says_why_jobs_wait_for_as_long_as_they_do(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        emulate(browser, 360, 800)
        browser.get(url)
        wait_for_text(browser, "groups", "No groups.")
        line = browser.find_element("id", "wait")
        assert not line.is_displayed()
        absent = (HTML, "192.0.2.8"), ("\u202e" + "x" * 100, "192.0.2.8")
        one._handle.status.stats.votes = Votes(is_waiting=True, voters=2, reached=1, absent=absent)
        wait_for_text(
            browser, "wait", "1 of 2 voting hosts", HTML, "\\u202e", "gossipgroups forget 192.0.2.8"
        )
        assert line.is_displayed()
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 360
        one._handle.status.stats.votes = Votes()
        WebDriverWait(browser, WAIT, 0.02).until(lambda _: not line.is_displayed())
        assert console_messages(browser) == []


@pytest.mark.long
def test_page_shows_this_process_s_calls_and_admits_that_it_has_none(browser, monkeypatch):
    monkeypatch.setattr("gossipgroups.web.live.CALLS_INTERVAL", 0.1)
    with a_coordinator("host-1") as one, serving(one) as url:
        emulate(browser, 360, 800)
        browser.get(url)
        wait_for_text(browser, "groups", "No groups.")
        assert not browser.find_element("id", "calls-section").is_displayed()
        join(one, ["alpha", HTML])
        # The hidden section already has its text, so that does not show that the page has seen the join.
        section = browser.find_element("id", "calls-section")
        WebDriverWait(browser, WAIT, 0.02).until(lambda _: section.is_displayed())
        assert "cannot tell whether calls succeed" in section.text
        with client_of(one, {HTML: 503}, to=lambda request: named_in_query(request) or HTML) as client:
            client.post("/?alpha")
            for _ in range(5):
                client.post("/")
            wait_for_text(browser, "calls", f"{HTML} avoided127.0.0.1:80", "×××××", "alpha")
            wait_for_text(browser, "notice", "Calls fail on 1 member of agents.")
        with client_of(one, {}, where=lambda *_: False) as client, pytest.raises(httpx.ConnectError):
            client.post("/")
        wait_for_text(browser, "notice", "Calls find no suitable member in agents.")
        wait_for_text(browser, "calls", "1 call found no suitable member")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 360
        assert console_messages(browser) == []


HIDDEN_PARTS = """
    const table = document.querySelector(".attempts"), frame = table.getBoundingClientRect();
    const isHidden = (part) => {
        const box = part.getBoundingClientRect();
        const isOutside = box.left < frame.left || box.right > frame.left + table.clientWidth + 1;
        const overflows = part.matches("th, td:not(.recent)") && part.scrollWidth > part.clientWidth + 1;
        return !box.width || isOutside || overflows;
    };
    const parts = [...table.querySelectorAll("th, td, [data-outcome]")];
    return parts.filter(isHidden).map((part) => part.textContent);
"""


@pytest.mark.long
def test_every_count_and_outcome_is_visible_at_any_width(browser):
    members = ["alpha", "worker-" + "x" * 60]
    with a_coordinator("host-1") as one, serving(one) as url:
        join(one, members)
        counts, snapshot = one._handle.call_counts, one._handle.snapshot
        for member in members:
            for outcome in ["succeeded"] * MAX_RECENT + ["outage"] * 5:
                counts.count_attempt("agents", member, outcome, snapshot)
        # A busy service has such totals after some months.
        counts._groups["agents"].attempts["alpha"].totals.update(dict.fromkeys(OUTCOMES, 1_234_567_890))
        browser.get(url)
        wait_for_text(browser, "calls", "·×××××", "1,234,567,890")
        for width in (320, 360, 414, 600, 640, 768, 960, 961, 1024, 1100, 1200, 1920):
            emulate(browser, width, 800)
            assert browser.execute_script(HIDDEN_PARTS) == [], width
            assert browser.execute_script("return document.documentElement.scrollWidth") <= width


@pytest.mark.long
def test_html_in_names_is_rendered_as_text(browser: webdriver.Chrome) -> None:
    with a_coordinator(HTML) as one, serving(one) as url:
        one.join_group(HTML, {HTML: HTML}, create=True).get(WAIT)
        gg.start_in_one(one, HTML, lambda stop: stop.wait(), key=HTML)
        browser.get(url)
        for where in ("groups", "jobs", "nodes", "history", "seen-by"):
            wait_for_text(browser, where, HTML)
        assert browser.find_elements("css selector", "img, main script") == []
        assert console_messages(browser) == [], "injected HTML must not load or run anything"


@pytest.mark.long
def test_unprintable_characters_are_escaped_as_in_the_command_line(browser):
    name = "a\u202e\u2067\u200f\u061c\u200b\u2028\x1b\x85\n\udcff\U000e0041 é"
    with gg.get_coordinator("gossip:///x%E2%80%AEy?bind=127.0.0.1:0", name) as one, serving(one) as url:
        one.join_group(name, "\u202e", create=True).get(WAIT)
        gg.start_in_one(one, name, lambda stop: stop.wait(), key=name)
        browser.get(url)
        for where in ("groups", "jobs", "nodes", "history", "seen-by"):
            wait_for_text(browser, where, printable(name))
        text = browser.execute_script("return document.title + document.body.textContent")
        assert text.replace("\n", "").replace("\N{NO-BREAK SPACE}", "").isprintable()


@pytest.mark.long
def test_right_to_left_names_do_not_reorder_the_text_beside_them(browser):
    group, member = "\u05d0\u05d1", "\u0633\u0644"
    with a_coordinator(member) as one, serving(one) as url:
        one.join_group(group, create=True).get(WAIT)
        browser.get(url)
        wait_for_text(browser, "history", f"{group}: {member} joined")
        left_of = """
            const [selector, text] = arguments;
            const walker = document.createTreeWalker(document.querySelector(selector), NodeFilter.SHOW_TEXT);
            while (!walker.nextNode().data.includes(text));
            const node = walker.currentNode, range = new Range();
            range.setStart(node, node.data.indexOf(text));
            range.setEnd(node, node.data.indexOf(text) + text.length);
            return range.getBoundingClientRect().left;
        """
        for selector, *texts in (("#history li", group, member), (".group h3", group, "1")):
            first, second = (browser.execute_script(left_of, selector, text) for text in texts)
            assert first < second, selector


@pytest.mark.long
def test_page_reports_lost_connection_and_reconnects(browser: webdriver.Chrome) -> None:
    with a_coordinator("host-1") as one:
        with serving(one) as url:
            browser.get(url)
            wait_for_text(browser, "connection", "live")
        wait_for_text(browser, "connection", "no connection since")
        assert browser.title.startswith("no connection")
        one.create_group("later").get(WAIT)
        with serving(one, urlsplit(url).netloc):
            wait_for_text(browser, "connection", "live")
            wait_for_text(browser, "groups", "later")
    assert all("ERR_" in item for item in console_messages(browser)), "expected only network errors"


@pytest.mark.long
def test_page_drops_the_old_data_while_its_restarted_node_waits_for_a_seed(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        browser.get(url)
        wait_for_text(browser, "nodes", "host-1")
    with serving(None, urlsplit(url).netloc):
        wait_for_text(browser, "connection", "starting")
        text = browser.find_element("tag name", "body").text
        assert "has not joined the cluster yet" in text
        assert "host-1" not in text
        assert "alive" not in text + browser.title


@pytest.mark.long
@pytest.mark.parametrize("path", ["/gossip/", "/gossip"])
def test_page_works_behind_a_reverse_proxy_that_strips_a_prefix(browser, tmp_path, monkeypatch, path):
    # A stream that ends would flush a proxy's buffer, and so hide that the updates had been held back.
    monkeypatch.setattr("gossipgroups.web.app.PAGE_STREAM_SECONDS", 10 * WAIT)
    port = free_port()
    with (
        a_coordinator("host-1") as one,
        serving(one, is_page_public=True) as url,
        reverse_proxy(tmp_path, port, urlsplit(url).netloc),
    ):
        browser.get(f"http://127.0.0.1:{port}{path}")
        wait_for_text(browser, "connection", "live")
        one.create_group("later").get(WAIT)
        wait_for_text(browser, "groups", "later")
        links = [link.get_attribute("href") for link in browser.find_elements("css selector", "footer a")]
        assert [get(link).status_code for link in links] == [200] * 3
        assert console_messages(browser) == []


FAST_CLOCK = """
    window.RealDate = Date;
    const start = Date.now(), now = () => start + 20 * (RealDate.now() - start);
    Date = class extends RealDate {
        static now = now;
        constructor(time = now()) { super(time); }
    };
    const badge = document.getElementById("connection");
    new MutationObserver(() => {
        window.firstLoss ??= [badge.textContent, new Date().toLocaleTimeString("en-GB")];
    }).observe(badge, {childList: true});
"""
"""Spares a test the wait for the page's timeout, and records the badge's first change with its time."""


@pytest.mark.long
def test_page_notices_a_silent_cut_dates_it_and_recovers(browser, tmp_path):
    port = free_port()
    with a_coordinator("host-1") as one, serving(one, is_page_public=True) as url:
        with reverse_proxy(tmp_path, port, urlsplit(url).netloc) as proxy:
            browser.get(f"http://127.0.0.1:{port}/gossip/")
            wait_for_text(browser, "connection", "live")
            assert not is_dimmed(browser)
            proxy.send_signal(signal.SIGSTOP)  # its connections stay open, and carry nothing
            one.create_group("meanwhile").get(WAIT)
            browser.execute_script(FAST_CLOCK)
            wait_for_text(browser, "connection", "no connection since")
            assert is_dimmed(browser)
            badge, noticed_at = browser.execute_script("Date = RealDate; return firstLoss")
            since, noticed = (datetime.strptime(text[-8:], "%H:%M:%S") for text in (badge, noticed_at))
            assert 15 <= (noticed - since).seconds < 3600, "the badge must give the time of the last data"
        with reverse_proxy(tmp_path, port, urlsplit(url).netloc):
            wait_for_text(browser, "groups", "meanwhile")
            assert browser.find_element("id", "connection").text == "live"
            assert not is_dimmed(browser)


@pytest.mark.long
def test_hidden_tab_does_not_claim_to_be_live(browser):
    set_hidden = """
        Object.defineProperty(document, "hidden", {value: arguments[0], configurable: true});
        document.dispatchEvent(new Event("visibilitychange"));
    """
    with a_coordinator("host-1") as one, serving(one) as url:
        browser.get(url)
        wait_for_text(browser, "connection", "live")
        browser.execute_script(set_hidden, True)
        assert (browser.title, is_dimmed(browser)) == ("paused – page", True)
        browser.execute_script(set_hidden, False)
        wait_for_text(browser, "connection", "live")
        assert (browser.title, is_dimmed(browser)) == ("1 alive – page", False)


@pytest.mark.long
def test_page_renews_its_stream_without_showing_an_outage(browser, monkeypatch):
    monkeypatch.setattr("gossipgroups.web.app.PAGE_STREAM_SECONDS", 0.1)
    with a_coordinator("host-1") as one, serving(one) as url:
        browser.get(url)
        wait_for_text(browser, "connection", "live")
        browser.execute_script("""
            const badge = document.getElementById("connection");
            window.states = [];
            new MutationObserver(() => states.push(badge.dataset.state)).observe(badge, {attributes: true});
        """)
        wait_until(lambda: browser.execute_script("return states.length") >= 3, "three renewals")
        assert set(browser.execute_script("return states")) == {"live"}


@pytest.mark.long
def test_page_reports_stopped_coordinator(browser: webdriver.Chrome) -> None:
    one = a_coordinator("host-1")
    with serving(one) as url:
        with one:
            browser.get(url)
            wait_for_text(browser, "connection", "live")
            assert not browser.find_element("id", "notice").is_displayed()
        wait_for_text(browser, "notice", "This coordinator has stopped.")
        assert browser.find_element("id", "notice").is_displayed()
        assert (browser.find_element("id", "connection").text, is_dimmed(browser)) == ("stopped", True)


@pytest.mark.long
@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [360, 1200])
def test_page_fits_viewport_and_follows_colour_scheme(
    browser: webdriver.Chrome, width: int, scheme: str
) -> None:
    with a_coordinator("host-1-" + "x" * 100) as one, serving(one) as url:
        one.join_group("long-" + "y" * 200, {"url": "http://" + "z" * 200}, create=True).get(WAIT)
        gg.start_in_one(one, "long-" + "y" * 200, lambda stop: stop.wait(), key="k" * 200)
        emulate(browser, width, 740, prefers_color_scheme=scheme)
        browser.get(url)
        wait_for_text(browser, "groups", "long-", "host-1")
        wait_for_text(browser, "jobs", "long-", "host-1")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= width
        background, text = (
            sum(
                map(
                    int,
                    re.findall(
                        r"\d+", browser.execute_script(f"return getComputedStyle(document.body).{name}")
                    ),
                )
            )
            for name in ("backgroundColor", "color")
        )
        assert (background > text) == (scheme == "light")


# The server.


def test_loopback_server_rejects_foreign_host_header() -> None:
    """Otherwise another site could read the data through DNS rebinding."""
    with a_coordinator("host-1") as one, serving(one) as url:
        port = urlsplit(url).port
        for host in (f"localhost:{port}", f"127.0.0.1:{port}", "localhost"):
            assert get(f"{url}ready", host=host).status_code == 200, host
        assert get(f"{url}members", host="example.org").status_code == 400


@pytest.mark.parametrize("address", ["0", ":0", "127.0.0.1:0", "localhost:0"])
def test_server_defaults_to_loopback(address: str, caplog: pytest.LogCaptureFixture) -> None:
    with a_coordinator("host-1") as one, serving(one, address) as url:
        assert urlsplit(url).hostname in ("127.0.0.1", "::1")
        assert get(f"{url}ready").status_code == 200
    assert not [item for item in caplog.records if item.levelno >= logging.WARNING]


def test_node_serves_http_until_shutdown() -> None:
    with running("node", "--alone", "--member-id", "a", "--group", "g", "--http", "0", "--json") as node:
        assert json.loads(node.line())["event"] == "Started"
        url = node.event("Serving")["url"]
        node.event("MemberJoinedGroup")
        assert get(f"{url}live").text == get(f"{url}ready").text == "running\n"
        assert [item["group_id"] for item in get(f"{url}members").json()["groups"]] == ["g"]
        with socket.create_connection(("127.0.0.1", urlsplit(url).port or 0)) as idle:
            # Request the event stream but never read it.
            idle.sendall(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
            wait_until(lambda: idle.recv(1, socket.MSG_PEEK), "the response starts")
            status, output, errors = node.stop(signal.SIGTERM)
        assert (status, errors) == (0, "")
        assert json.loads(output.splitlines()[-1])["event"] == "Stopped"


def responds(url: str) -> bool:
    try:
        return get(url).is_success
    except httpx.TransportError:
        return False


@pytest.mark.long
def test_node_serves_health_checks_before_joining() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{free_port()}"
        seed = f"127.0.0.1:{silent.getsockname()[1]}"
        with running("node", "--seeds", seed, "--join-timeout", "600", "--http", address) as node:
            wait_until(lambda: responds(f"http://{address}/live"), "the server runs")
            assert get(f"http://{address}/live").text == "starting\n"
            reason = "the coordinator has not joined the cluster yet\n"
            for path in ("ready", "members", "metrics"):
                response = get(f"http://{address}/{path}")
                assert (response.status_code, response.text) == (503, reason)
            assert node.stop(signal.SIGTERM)[0] == 0


def test_node_reports_unusable_http_address() -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with running("node", "--alone", "--http", address) as node:
            status, output, errors = node.end()
    assert (status, output) == (1, "")
    assert errors == f"Error: --http {address}: Address already in use"
    with running("node", "--alone", "--http", "no:port:here") as node:
        status, _, errors = node.end()
    assert status == 1
    assert "--http address 'no:port:here'" in errors


@pytest.mark.long
def test_demo_serves_page_until_ctrl_c() -> None:
    with running("demo", "--nodes", "3", "--http", "0", command=IN_A_TERMINAL, TERM="xterm") as demo:
        url = ESCAPES.sub("", demo.line("live page: ")).partition("live page: ")[2].strip()
        demo.line("serving the page until Ctrl-C")
        (group,) = get(f"{url}members").json()["groups"]
        assert [member["member_id"] for member in group["members"]] == ["node-1", "node-2"]
        demo.send_line("\x03")
        status, rest, _ = demo.end()
    assert status == 0
    assert "all delivered in order" in rest


@pytest.mark.long
def test_long_member_list_keeps_its_scroll_position(browser: webdriver.Chrome) -> None:
    position = "document.querySelector('.group ul').scrollTop"
    with a_coordinator("host") as host, serving(host) as url:
        for number in range(30):
            host.join_group("agents", create=True, member_id=f"agent-{number}")
        browser.get(url)
        wait_for_text(browser, "groups", "30 members")
        browser.execute_script(f"{position} = 200")
        host.join_group("agents")
        wait_for_text(browser, "groups", "31 members")
        assert browser.execute_script(f"return {position}") == 200


SELECT = """
    const [selector, text] = arguments;
    const walker = document.createTreeWalker(document.querySelector(selector), NodeFilter.SHOW_TEXT);
    while (!walker.nextNode().data.includes(text));
    const node = walker.currentNode, start = node.data.indexOf(text);
    getSelection().setBaseAndExtent(node, start, node, start + text.length);
"""


@pytest.mark.long
def test_selected_id_stays_selected_while_the_page_changes(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        one.join_group("workers", "first", create=True).get(WAIT)
        browser.get(url)
        wait_for_text(browser, "history", "host-1 joined")
        for number, selector in enumerate(("#groups", "#history", "#seen-by")):
            browser.execute_script(SELECT, selector, "host-1")
            one.update_capabilities("workers", f"load {number}").get(WAIT)
            one.join_group("workers", member_id=f"agent-{number}").get(WAIT)
            one.create_group(f"earlier-{number}").get(WAIT)
            wait_for_text(browser, "history", f"earlier-{number}")
            wait_for_text(browser, "groups", f"load {number}", f"agent-{number}")
            assert browser.execute_script("return getSelection().toString()") == "host-1", selector
        members = browser.find_elements("css selector", ".group li > :first-child")
        assert [member.text for member in members] == ["agent-0", "agent-1", "agent-2", "host-1"]
        assert console_messages(browser) == []


@pytest.mark.long
def test_selected_id_stays_selected_while_its_row_moves(browser):
    with a_coordinator("host-1") as one, serving(one) as url:
        join(one, ["alpha", "beta", "gamma"])
        counts, snapshot = one._handle.call_counts, one._handle.snapshot
        counts.count_attempt("agents", "alpha", "succeeded", snapshot)
        browser.get(url)
        wait_for_text(browser, "calls", "gamma")
        browser.execute_script(SELECT, "#calls", "gamma")
        for _ in range(5):
            counts.count_attempt("agents", "gamma", "outage", snapshot)
        one.create_group("later").get(WAIT)
        wait_for_text(browser, "calls", "gamma failing")
        rows = browser.find_elements("css selector", "#calls tbody th > span")
        assert [row.text for row in rows] == ["gamma", "alpha", "beta"]
        assert browser.execute_script("return getSelection().toString()") == "gamma"
