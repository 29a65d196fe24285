"""The search takes turns, stops when its budget is spent, and prints commands that reproduce its findings."""

import os
import re
import shlex
import signal
import subprocess
import sys
from importlib import import_module

import click
import pytest
from click.testing import CliRunner

from sims.jobs.readings import Reading
from sims.repair.cases import draw
from tests.support.waiting import wait_until
from tests.tools import search, searches, turn
from tests.tools.conftest import ROOT
from tests.tools.searches import SEARCHES, Command, Histories, SeedRange

SCRIPT = """
import os, pathlib, signal, sys, time
behaviour, first, count = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
if behaviour == "deaf":
    signal.signal(signal.SIGINT, signal.SIG_IGN)
if "finds" in behaviour:
    for seed in range(first, first + count):
        if seed % 10 == 0:
            print(f"seed {seed}: broken")
pathlib.Path("pid").write_text(str(os.getpid()))
if behaviour in ("waits", "finds-and-waits", "deaf"):
    try:
        time.sleep(600)
    except KeyboardInterrupt:
        print("seed 1: interrupted")
sys.exit({"passes": 0, "crashes": 5, "doubts": 3}.get(behaviour, 1))
"""
PROPERTY = """
from hypothesis import given, settings, strategies as st
@settings(phases=["generate"])
@given(st.integers(10**6, 10**12))
def test_planted(number):
    assert number == 10**6, f"example {number}"
"""


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs the command in an empty folder, with these searches in place of ours."""
    (tmp_path / "script.py").write_text(SCRIPT)
    monkeypatch.setattr(turn, "ROOT", tmp_path)
    handlers = {number: signal.getsignal(number) for number in search.STOP_SIGNALS}

    def run(table, *arguments):
        if not isinstance(table, dict):
            table = {name: SeedRange(f"script {name} {{seed}} {{count}}", 10) for name in table}
        monkeypatch.setattr(search, "SEARCHES", table)
        return CliRunner().invoke(search.main, arguments, catch_exceptions=False)

    yield run
    for number, handler in handlers.items():
        signal.signal(number, handler)


def interrupt_once_started(folder, monkeypatch):
    """End the budget when the script has printed its findings, however slowly it starts."""
    start = turn.Turn.__init__

    def start_and_interrupt(self, *arguments):
        start(self, *arguments)
        wait_until(lambda: (folder / "pid").exists() and (folder / "pid").read_text())
        signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr(turn.Turn, "__init__", start_and_interrupt)


def reproduce(output, folder):
    """Run the last printed command in a shell."""
    command = re.findall(r"to reproduce it: (.*)", output)[-1]
    command = command.replace("python -m", f"{shlex.quote(sys.executable)} -m", 1)
    return subprocess.run(["sh", "-c", command], cwd=folder, capture_output=True, text=True, check=False)


def test_searches_take_turns_and_leave_no_files(run, tmp_path):
    passes = SeedRange("script passes {seed} {count}", 1)
    result = run({"a": passes, "b": passes}, "--rounds", "2", "--jobs", "1")
    assert result.exit_code == 0
    assert re.findall(r"^(\w): passed", result.output, re.MULTILINE) == ["a", "b", "a", "b"]
    assert not list((tmp_path / searches.OUTPUT).iterdir())


def test_finding_is_reproduced_by_its_command_and_stops_no_other_search(run, tmp_path):
    result = run(["finds", "passes"], "--rounds", "1", "--jobs", "1")
    assert result.exit_code == 1
    assert "1 finding in 2 turns" in result.output
    failure = re.search(r"seed \d+: broken", result.output)[0]
    assert reproduce(result.output, tmp_path).stdout == f"{failure}\n"
    assert failure in (tmp_path / re.search(r"log: (.*)", result.output)[1]).read_text()


def test_seed_fixes_the_turns_and_each_round_has_new_ones(run):
    def find(*arguments):
        return set(re.findall(r"seed \d+: broken", run(["finds"], "--rounds", "2", *arguments).output))

    assert len(find("--seed", "1")) == 2
    assert find("--seed", "1") == find("--seed", "1") != find("--seed", "2")
    assert find() != find()


def test_crash_is_a_finding(run, tmp_path):
    result = run(["crashes"], "--rounds", "1")
    assert result.exit_code == 1
    assert "crashes: exited with status 5" in result.output
    assert reproduce(result.output, tmp_path).returncode == 5


def test_budget_cuts_off_a_turn_and_a_search_without_any_result_fails(run):
    result = run(["waits"], "1s")
    assert result.exit_code == 1
    assert "waits: cut off" in result.output
    assert "0 findings" in result.output
    assert "cannot complete 1 turn" in result.output


def test_inconclusive_turn_is_no_finding_but_leaves_its_round_incomplete(run, tmp_path, monkeypatch):
    monkeypatch.setattr(SeedRange, "inconclusive_statuses", (3,))
    result = run(["passes", "doubts"], "--rounds", "1")
    assert result.exit_code == 1
    assert "0 findings in 1 turn" in result.output
    assert "cannot complete 2 turns" in result.output
    assert (tmp_path / re.search(r"inconclusive .*\n  log: (.*)", result.output)[1]).exists()


def test_turn_that_is_cut_off_reports_only_its_earlier_findings(run, tmp_path, monkeypatch):
    interrupt_once_started(tmp_path, monkeypatch)
    result = run(["finds-and-waits"], "--jobs", "1")
    assert result.exit_code == 1
    assert "1 finding in 0 turns" in result.output
    assert "broken" in result.output


def test_turn_that_ignores_the_interruption_is_killed(run, tmp_path, monkeypatch):
    interrupt_once_started(tmp_path, monkeypatch)
    monkeypatch.setattr(turn, "GRACE", 0.2)
    assert "deaf: cut off" in run(["deaf"], "--jobs", "1").output
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_hang_is_a_finding(run, monkeypatch):
    monkeypatch.setattr(turn, "HANG", 0.5)
    result = run(["waits"], "--rounds", "1")
    assert result.exit_code == 1
    assert "printed nothing for 0.5 s" in result.output


def test_hypothesis_draws_the_same_example_again(run, tmp_path):
    (tmp_path / "test_property.py").write_text(PROPERTY)
    tests = searches.Tests(["test_property.py"], 1, searches.RANDOM_PROFILE, searches.HYPOTHESIS_TESTS)
    result = run({"property": tests}, "--rounds", "1")
    assert "test_property.py::test_planted FAILED" in result.output
    log = (tmp_path / re.search(r"log: (.*)", result.output)[1]).read_text()
    assert re.search(r"example \d+", log)[0] in reproduce(result.output, tmp_path).stdout


@pytest.mark.parametrize("budget", ["0", "soon", "-5m"])
def test_invalid_budget_is_refused(run, budget):
    assert run(["passes"], "--", budget).exit_code == 2


def test_search_that_cannot_run_is_left_out_unless_it_is_required(run, monkeypatch):
    monkeypatch.setattr(searches, "missing_requirement", lambda: "no root")
    table = {"histories": Histories(), "passes": SeedRange("script passes {seed} {count}", 1)}
    monkeypatch.delenv("GOSSIPGROUPS_NETWORKS", raising=False)
    assert "Leaving out histories: no root" in run(table, "--rounds", "1").output
    assert "cannot run the search histories" in run(table, "--only", "histories").output
    monkeypatch.setenv("GOSSIPGROUPS_NETWORKS", "required")
    assert run(table, "--rounds", "1").exit_code == 1


def script_of(command: Command):
    """Return the click command that a search calls, and its arguments."""
    module, *arguments = command.arguments
    is_package = (ROOT / module.replace(".", "/")).is_dir()
    script = import_module(f"{module}.__main__" if is_package else module).main
    if isinstance(script, click.Group):
        return script.commands[arguments[0]], arguments[1:]
    return script, arguments


@pytest.mark.parametrize("name", SEARCHES)
def test_command_line_is_valid(name):
    for seed in range(10):
        command = SEARCHES[name].command(seed)
        if command.arguments[0] != "pytest":
            script, arguments = script_of(command)
            script.make_context(name, arguments)
            continue
        paths = [ROOT / word.partition("::")[0] for word in command.arguments if word.startswith("tests/")]
        source = "".join(path.read_text("utf-8") for path in (*paths, ROOT / "tests/conftest.py"))
        unread = {variable for variable in command.variables if f'"{variable}"' not in source}
        assert paths
        assert unread <= {"PYTHONHASHSEED"}


def break_explorer(monkeypatch):
    monkeypatch.setattr("sims.explore.begin", lambda schedule: 1 / 0)
    monkeypatch.setattr("sims.explore.MAX_SHRUNK", 0)


def break_jobs(monkeypatch):
    monkeypatch.setattr(Reading, "ratio", 2)


def break_repairs(monkeypatch):
    monkeypatch.setattr("sims.repair.__main__.draw", lambda seed: draw(seed, max_registers=50))
    monkeypatch.setattr("sims.repair.run.Outcome.is_repaired", False)


@pytest.mark.parametrize(
    ("name", "plant"), [("explorer", break_explorer), ("jobs", break_jobs), ("repairs", break_repairs)]
)
def test_failing_seed_is_read_from_the_real_output(name, plant, monkeypatch):
    plant(monkeypatch)
    command = SEARCHES[name].command(42, count=1)
    output = CliRunner().invoke(*script_of(command), catch_exceptions=False).output
    assert list(SEARCHES[name].read_findings(output, 7).values()) == [command]


@pytest.mark.parametrize(("outcome", "count"), [("violated", 1), ("inconclusive", 0)])
def test_only_a_violated_history_is_a_finding(outcome, count):
    output = (
        f"seed 7: {outcome} (9 faults, 60 s)\n  check, 1 time(s): text\n  kept in /a b/seed-7-x\nCPU time\n"
    )
    check = Command(["sims.nemesis", "check", "/a b/seed-7-x"])
    assert list(Histories().read_findings(output, 7).values()) == [check] * count
