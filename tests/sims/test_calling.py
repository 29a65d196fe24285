"""Tests of the benchmark of calls."""

import shutil

import pytest
from click.testing import CliRunner

from sims.calling import faults
from sims.calling.__main__ import main
from sims.calling.fleet import Request
from sims.calling.traffic import HAPROXY, TRANSPORT
from sims.processes.namespaces import unavailable_reason


def rows_of(*arguments: str) -> list[list[str]]:
    result = CliRunner().invoke(main, [*arguments, "--markdown"], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    tables = [block.splitlines() for block in result.stdout.split("\n\n") if block.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for lines in tables for line in lines[2:]]


def test_table_separates_failed_and_slow_requests_by_route() -> None:
    requests = [
        Request(HAPROXY, 0, 0.2, "a"),
        Request(HAPROXY, 1, 3.5, None),
        Request(HAPROXY, 2, 2.1, None),
        Request(TRANSPORT, 0, 2.2, "a"),
    ]
    rows = faults.table({"kill": requests}, "2.6", 1, 10).rows
    assert [row[1:] for row in rows] == [(HAPROXY, 3, 2, 0, 2.5), (TRANSPORT, 1, 0, 1, None)]


def test_command_fails_without_haproxy(tmp_path) -> None:
    result = CliRunner().invoke(main, ["--haproxy", str(tmp_path / "none")])
    assert result.exit_code == 1
    assert "install Debian's haproxy" in result.stderr


def test_both_routes_meet_each_fault_and_recover() -> None:
    if obstacle := unavailable_reason() if shutil.which("haproxy") else "needs haproxy":
        pytest.skip(obstacle)
    rows = rows_of("--rounds", "1", "--seconds", "3")
    counts = {
        (label, route): (int(sent.replace(",", "")), int(failed)) for label, route, sent, failed, *_ in rows
    }
    assert len(counts) == 2 * len(faults.FAULTS)
    for route in (HAPROXY, TRANSPORT):
        assert counts[faults.FAULTS["503-calls"].label, route][1] > 0
    assert all(failed < sent / 2 for sent, failed in counts.values())
