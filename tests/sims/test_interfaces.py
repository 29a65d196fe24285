"""Tests of the benchmark of every interface."""

import shutil
import sys
from importlib.util import find_spec
from urllib.parse import urlsplit

import pytest
from click.testing import CliRunner

from gossipgroups import owner
from sims.interfaces import __main__ as command
from sims.interfaces.hosts import url_of
from sims.interfaces.rows import CPU, Row
from sims.interfaces.subjects import SECTIONS, Section, calls, start
from sims.interfaces.timing import SIZES

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the benchmark reads Linux's CPU clocks")


def rows_of(name: str) -> list[list[str]]:
    missing = [package for package in SECTIONS[name].packages if find_spec(package) is None]
    missing += [program for program in SECTIONS[name].programs if shutil.which(program) is None]
    if missing:
        pytest.skip(f"needs {', '.join(missing)}")
    result = CliRunner().invoke(command.main, [name, "--size", SIZES[0], "--rounds", "1", "--markdown"])
    assert result.exit_code == 0, result.output
    lines = [line for line in result.stdout.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in line.strip("|").split("|")] for line in lines[2:]]


@pytest.mark.parametrize("name", [pytest.param(name, marks=pytest.mark.harness) for name in SECTIONS])
def test_section_prints_distinct_rows_with_ratios(name: str) -> None:
    rows = rows_of(name)
    assert rows
    assert len({(what, measure, baseline) for what, measure, _, baseline, *_ in rows}) == len(rows)
    assert all(float(ratio.replace(",", "")) > 0 for *_, ratio, _ in rows)


def test_single_ask_takes_one_round_trip_and_its_handler() -> None:
    assert [theirs for *_, theirs, _, _ in rows_of("pacing")] == ["80 ms", "80 ms", "20.5 ms"]


def test_ratio_is_that_of_neighbouring_batches() -> None:
    drifting = Row("call", CPU, [0.0015, 0.008, 0.006], "plain", [0.001, 0.002, 0.004])
    assert drifting.cells() == ("call", CPU, "6 ms", "plain", "2 ms", 1.5, "1.5 to 2.75")


def test_missing_program_is_named_before_anything_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(SECTIONS, "idle", Section("Idle", "idle", programs=("no-such-program",)))
    result = CliRunner().invoke(command.main, ["pacing", "idle"])
    assert (result.exit_code, result.stdout) == (1, "")
    assert "install Debian's package no-such-program" in result.stderr


def test_plain_requests_go_to_the_owners_of_their_keys() -> None:
    ports = {f"member-{number}": 9000 + number for number in range(5)}
    requests = calls.plain_requests(calls.CASES["new keys"], ports)
    for url, headers in requests:
        assert urlsplit(url).port == ports[owner(ports, headers[calls.KEY_HEADER])]
    assert len({url for url, _ in requests}) == len(ports)


@pytest.mark.harness
def test_process_without_bytecode_keeps_only_that_of_the_standard_library(tmp_path) -> None:
    def cached(name):
        return {path.parent.name for path in (tmp_path / name).rglob("*.pyc")}

    start.prepare_deployments(tmp_path, url_of(""))["without bytecode"]()
    packages = {"logging", "msgpack", "gossipgroups"}
    assert packages <= cached("complete")
    assert packages & cached("standard") == {"logging"}
