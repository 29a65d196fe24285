"""The metrics and the live page's rows for calls."""

import json

import httpx
import pytest
from prometheus_client import generate_latest
from prometheus_client.parser import text_string_to_metric_families as parse_text

import gossipgroups as gg
from gossipgroups.protocol.ids import decode_name
from gossipgroups.runtime.call_counts import MAX_DEPARTED
from gossipgroups.web import CoordinatorCollector
from gossipgroups.web.calls import LAST_FEW, MAX_CALLED_MEMBERS, describe_calls
from gossipgroups.web.metrics import Scrape
from tests.web.asgi import samples
from tests.web.calls import client_of, join, named_in_query


@pytest.fixture
def coordinator():
    with gg.get_coordinator("gossip:///calls?preset=local", "front") as running:
        yield running


def rows_of(coordinator):
    [group] = describe_calls(coordinator._handle.call_counts, coordinator._handle.snapshot)["calls"]
    return group


def test_metrics_name_the_failing_member_and_the_group_without_members(coordinator):
    with client_of(coordinator, {"gamma": 503}, to=named_in_query) as client:
        with pytest.raises(httpx.ConnectError):
            client.post("/")
        join(coordinator, ["alpha", "gamma"])
        for member in ("alpha", *["gamma"] * 4):
            client.post(f"/?{member}")
        found = samples(CoordinatorCollector(coordinator, groups=["others"]).collect())
    assert {key[2:]: value for key, value in found.items() if key[0] == "call_attempts_total" and value} == {
        ("alpha", "succeeded"): 1,
        ("gamma", "outage"): 4,
    }
    assert found["call_attempts_total", "agents", "alpha", "outage"] == 0
    assert [found["member_avoided", "agents", member] for member in ("alpha", "gamma")] == [0, 1]
    assert found["calls_without_member_total", "agents"] == 1


def test_series_are_bounded_and_printable_whatever_the_ids(coordinator):
    handle = coordinator._handle
    for number in range(256):
        handle.call_counts.count_attempt(
            "\x1b", decode_name(bytes([255 - number])), "failed", handle.snapshot
        )
    handle.call_counts.count_attempt("\x1b", decode_name(b"\xff"), "failed", handle.snapshot)
    text = generate_latest(Scrape(coordinator.stats(), None)).decode()
    assert all(character >= " " for character in text.replace("\n", ""))
    members = [key[2] for key in samples(parse_text(text)) if key[0] == "member_avoided"]
    assert len(members) == MAX_DEPARTED
    assert "\\udcff" in members


def test_page_puts_the_failing_member_of_a_large_group_first(coordinator):
    members = [f"m{number:03}" for number in range(300)]
    join(coordinator, members)
    with client_of(coordinator, {"m299": 503}, to=named_in_query) as client:
        for member in (*members, *["m299"] * 3):
            client.post(f"/?{member}")
        group = rows_of(coordinator)
    assert (group["count"], group["problem_count"], len(group["members"])) == (300, 1, MAX_CALLED_MEMBERS)
    first = group["members"][0]
    assert (first["member_id"], first["problem"], first["recent"]) == ("m299", "avoided", ("outage",) * 4)
    assert len(json.loads(json.dumps(coordinator.stats()))["calls"]["agents"]["attempts"]) == 300


def test_page_raises_no_alarm_for_one_short_pause(coordinator):
    join(coordinator, ["alpha", "gamma"])
    with client_of(coordinator, {"gamma": 503}, to=named_in_query) as client:
        for member in ("alpha", "gamma"):
            client.post(f"/?{member}")
        assert rows_of(coordinator)["problem_count"] == 0


@pytest.mark.parametrize(("others", "problem"), [(200, "rejecting"), (404, "")])
def test_page_names_a_member_that_alone_answers_404(coordinator, others, problem):
    join(coordinator, ["alpha", "gamma"])
    with client_of(coordinator, {"alpha": others, "gamma": 404}) as client:
        for _ in range(2 * LAST_FEW):
            client.post("/")
    problems = {row["member_id"]: row["problem"] for row in rows_of(coordinator)["members"]}
    assert problems == {"alpha": "", "gamma": problem}


def test_page_shows_a_lone_member_as_failing_until_it_recovers(coordinator):
    join(coordinator, ["alpha"])
    statuses = {}
    with client_of(coordinator, statuses) as client:
        for status, calls, problem in ((200, 100, ""), (500, 5, "failing"), (200, LAST_FEW, "")):
            statuses["alpha"] = status
            for _ in range(calls):
                client.post("/")
            assert rows_of(coordinator)["members"][0]["problem"] == problem


def test_page_forgets_the_lack_of_a_member_after_a_minute(coordinator, monkeypatch):
    monkeypatch.setattr("gossipgroups.runtime.call_counts.monotonic", lambda: now)
    now = 0
    with client_of(coordinator, {}) as client, pytest.raises(httpx.ConnectError):
        client.post("/")
    assert rows_of(coordinator)["lacks_member"]
    now = 61
    assert (rows_of(coordinator)["lacks_member"], rows_of(coordinator)["no_member"]) == (False, 1)
