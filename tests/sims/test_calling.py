"""Tests of the benchmark of calls."""

from __future__ import annotations

import shutil
from itertools import islice
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

import gossipgroups
from sims.calling import cost, faults, responder, sealing
from sims.calling.__main__ import main
from sims.calling.fleet import Request
from sims.calling.traffic import HAPROXY, TRANSPORT
from sims.processes.namespaces import unavailable_reason


def rows_of(*arguments: str) -> list[list[str]]:
    result = CliRunner().invoke(main, [*arguments, "--markdown"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    tables = [block.splitlines() for block in result.stdout.split("\n\n") if block.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for lines in tables for line in lines[2:]]


def test_cost_has_every_case_and_needs_no_haproxy(tmp_path) -> None:
    options = ["--members", "3", "--batches", "2", "--batch-size", "10", "--haproxy", str(tmp_path / "none")]
    rows = rows_of(*options)
    assert [row[:-3] for row in rows] == [
        *([host, "3", kind.value] for host in cost.HOSTS for kind in cost.Requests),
        *([host, case] for host in sealing.HOSTS for case in sealing.CASES),
    ]
    assert all(float(row[-1].split()[0]) > 0 for row in rows)


def test_ratio_is_that_of_neighbouring_batches() -> None:
    drifting = cost.Cost(plain=[0.001, 0.002, 0.004], transport=[0.0015, 0.008, 0.006])
    assert drifting.cells() == (2000, 6000, "1.50 (1.50 to 2.75)")


def test_plain_requests_go_to_the_owners_of_their_keys() -> None:
    ports = range(9000, 9005)
    members = [responder.member_of(port) for port in ports]
    pairs = list(islice(cost.request_pairs(cost.Case(5, cost.Requests.NEW_KEYS), ports), 100))
    for (url, headers), (_, headers_for_transport) in pairs:
        port = urlsplit(url).port
        assert headers == headers_for_transport
        assert responder.member_of(port) == gossipgroups.owner(members, headers[cost.KEY_HEADER])
    assert len({url for (url, _), _ in pairs}) == len(ports)


def test_table_separates_failed_and_slow_requests_by_route() -> None:
    requests = [
        Request(HAPROXY, 0, 0.2, "a"),
        Request(HAPROXY, 1, 3.5, None),
        Request(HAPROXY, 2, 2.1, None),
        Request(TRANSPORT, 0, 2.2, "a"),
    ]
    rows = faults.table({"kill": requests}, "2.6", 1, 10).rows
    assert [row[1:] for row in rows] == [(HAPROXY, 3, 2, 0, 2.5), (TRANSPORT, 1, 0, 1, None)]


def test_faults_alone_fail_without_haproxy(tmp_path) -> None:
    result = CliRunner().invoke(main, ["--only", "faults", "--haproxy", str(tmp_path / "none")])
    assert result.exit_code == 1
    assert "install Debian's haproxy" in result.stderr


def test_both_routes_meet_each_fault_and_recover() -> None:
    if obstacle := unavailable_reason() if shutil.which("haproxy") else "needs haproxy":
        pytest.skip(obstacle)
    rows = rows_of("--only", "faults", "--rounds", "1", "--seconds", "3")
    counts = {
        (label, route): (int(sent.replace(",", "")), int(failed)) for label, route, sent, failed, *_ in rows
    }
    assert len(counts) == 2 * len(faults.FAULTS)
    for route in (HAPROXY, TRANSPORT):
        assert counts[faults.FAULTS["503-calls"].label, route][1] > 0
    assert all(failed < sent / 2 for sent, failed in counts.values())
