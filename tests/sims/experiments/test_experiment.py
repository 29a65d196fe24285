"""Tests for the experiment runner: output files, resumption and the command line."""

import json
import os
import re
import shlex
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import pytest
from click import ClickException
from click.testing import CliRunner

import gossipgroups
from gossipgroups.testing.sweep import CaseFailed, Where
from sims.experiments import NAMES, experiment, load
from sims.experiments.__main__ import main as run_several
from sims.experiments.experiment import (
    PLOT,
    ROWS,
    RUN,
    TABLES,
    Experiment,
    Row,
    Scale,
    main,
    read_rows,
    write_rows,
)
from sims.experiments.journal import CASES, Journal, OtherRun
from sims.report.results import find
from tests.support.tiny_experiment import EXPERIMENT, Case, run

pytestmark = pytest.mark.usefixtures("untraced")

QUICK = Scale(quick=True, seed=3)


def test_rows_round_trip_through_csv(tmp_path: Path) -> None:
    rows: list[Row] = [
        {"n": 8, "mean": 0.1 + 0.2, "name": 'a "b", c\nd', "none": None, "tiny": 1e-300},
        {"n": -1, "mean": 5e20, "name": "é", "none": 2.0, "tiny": 0},
    ]
    write_rows(tmp_path / ROWS, rows)
    again = read_rows(tmp_path / ROWS)
    assert again == rows
    assert [type(cell) for cell in again[0].values()] == [int, float, str, type(None), float]


@pytest.mark.parametrize("cell", ["12", "1.5", "nan", "", "1_000"])
def test_string_that_would_not_round_trip_is_rejected(tmp_path: Path, cell: str) -> None:
    with pytest.raises(ValueError, match=f"column 'name'.*{cell!r}.*read back"):
        write_rows(tmp_path / ROWS, [{"name": cell}])


def test_booleans_are_written_as_integers(tmp_path: Path) -> None:
    write_rows(tmp_path / ROWS, [{"settled": True}, {"settled": False}])
    assert read_rows(tmp_path / ROWS) == [{"settled": 1}, {"settled": 0}]


def test_rows_with_different_columns_are_rejected(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"\['a', 'c'\].*\['a', 'b'\]"):
        write_rows(tmp_path / ROWS, [{"a": 1, "b": 2}, {"a": 1, "c": 3}])


def test_identical_runs_write_identical_files(tmp_path: Path) -> None:
    for name in ("one", "two"):
        EXPERIMENT.carry_out(QUICK, Where(), tmp_path / name)
    for file in (ROWS, TABLES, PLOT):
        assert (tmp_path / "one" / file).read_bytes() == (tmp_path / "two" / file).read_bytes(), file
    assert EXPERIMENT.carry_out(Scale(True, 4), Where(), tmp_path / "other") != read_rows(
        tmp_path / "one" / ROWS
    )


def test_output_files_contain_results_and_metadata(tmp_path: Path) -> None:
    rows = EXPERIMENT.carry_out(QUICK, Where(), tmp_path)
    assert rows == [row for nodes in (2, 3) for seed in (3, 4, 5) for row in run(Case(nodes, seed))]
    assert (tmp_path / TABLES).read_text() == EXPERIMENT.tables(rows)[0].markdown()
    assert (tmp_path / PLOT).read_text().startswith("<?xml")
    facts = json.loads((tmp_path / RUN).read_text())
    assert facts.pop("seconds") >= 0
    commit = facts.pop("commit")
    assert commit is None or re.fullmatch(r"[\w.-]+", commit)
    assert facts == {
        "experiment": "tiny",
        "command": "python -m sims.experiments.tiny --quick --seed 3",
        "version": gossipgroups.__version__,
        "python": ".".join(map(str, sys.version_info[:3])),
        "cases": 6,
        "runs_per_condition": [3, 3],
    }


def test_interrupted_run_removes_the_completion_marker(tmp_path: Path) -> None:
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path)
    interrupt_run(tmp_path)
    assert not (tmp_path / RUN).exists()


@pytest.fixture
def commit(monkeypatch: pytest.MonkeyPatch) -> Callable[[str], None]:
    """Return a setter for the reported git commit, which is initially a clean tree."""

    def say(text: str) -> None:
        for module in ("sims.experiments.experiment", "sims.report.results"):
            monkeypatch.setattr(f"{module}.current_commit", lambda: text)

    say("abc1234")
    return say


def interrupt_run(folder: Path) -> None:
    """Interrupt a run at the second of six cases."""
    with pytest.raises(CaseFailed, match="seed 4"):
        replace(EXPERIMENT, run=fails_at_seed_4).carry_out(QUICK, Where(), folder)


def resumed(folder: Path, scale: Scale = QUICK) -> tuple[list[Row], list[Case]]:
    """Resume a run and return its rows and the cases that were executed."""
    ran: list[Case] = []

    def noted(case: Case) -> Sequence[Row]:
        ran.append(case)
        return run(case)

    rows = replace(EXPERIMENT, run=noted).carry_out(scale, Where(), folder, resume=True)
    return rows, ran


@pytest.mark.usefixtures("commit")
def test_resume_skips_completed_cases(tmp_path: Path) -> None:
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path / "whole")
    broken = tmp_path / "broken"
    interrupt_run(broken)
    rows, ran = resumed(broken)
    assert Case(2, 3) not in ran
    assert len(ran) == 5
    assert rows == read_rows(tmp_path / "whole" / ROWS)
    for folder in (broken, tmp_path / "whole"):
        assert sorted(path.name for path in folder.iterdir()) == sorted([ROWS, RUN, TABLES, PLOT])
    assert (broken / ROWS).read_bytes() == (tmp_path / "whole" / ROWS).read_bytes()
    assert json.loads((broken / RUN).read_text())["cases"] == 6


@pytest.mark.usefixtures("commit")
def test_interrupted_run_can_resume_after_another_command(tmp_path: Path) -> None:
    interrupt_run(tmp_path)
    EXPERIMENT.carry_out(Scale(True, 40), Where(), tmp_path)
    assert len(resumed(tmp_path)[1]) == 5
    assert not list(tmp_path.glob("*.jsonl"))


@pytest.mark.usefixtures("commit")
def test_resuming_a_complete_run_executes_nothing(tmp_path: Path) -> None:
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path)
    assert resumed(tmp_path) == (read_rows(tmp_path / ROWS), [])


@pytest.mark.usefixtures("commit")
@pytest.mark.parametrize("damage", ["{", "[1]", "3"])
def test_resume_rejects_corrupt_metadata(tmp_path: Path, damage: str) -> None:
    (tmp_path / RUN).write_text(damage)
    with pytest.raises(OtherRun, match=r"cannot be read.*[Ww]ithout --resume"):
        resumed(tmp_path)


def test_resume_preserves_a_run_from_another_commit(tmp_path: Path, commit: Callable[[str], None]) -> None:
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    commit("def5678")
    with pytest.raises(OtherRun, match="commit was 'abc1234', is 'def5678'"):
        resumed(tmp_path)
    assert {path.name: path.read_bytes() for path in tmp_path.iterdir()} == before


@pytest.mark.usefixtures("commit")
def test_invalid_row_aborts_the_run_immediately(tmp_path: Path) -> None:
    ran: list[Case] = []

    def odd(case: Case) -> Sequence[Row]:
        ran.append(case)
        return [{"name": "12"}]

    with pytest.raises(ValueError, match="column 'name'"):
        replace(EXPERIMENT, run=odd).carry_out(QUICK, Where(), tmp_path)
    assert len(ran) == 1


@pytest.mark.usefixtures("commit")
def test_resume_reruns_a_truncated_case(tmp_path: Path) -> None:
    interrupt_run(tmp_path)
    journal = tmp_path / CASES
    whole = journal.read_text()
    journal.write_text(whole + whole.splitlines()[1][:-7])
    rows, ran = resumed(tmp_path)
    assert (len(rows), len(ran)) == (6, 5)


def test_resume_rejects_a_different_command_or_commit(tmp_path: Path, commit: Callable[[str], None]) -> None:
    interrupt_run(tmp_path)
    with pytest.raises(OtherRun, match=r"command was '.* --seed 3', is '.* --seed 4'.*Without --resume"):
        resumed(tmp_path, Scale(True, 4))
    commit("def5678")
    with pytest.raises(OtherRun, match="commit was 'abc1234', is 'def5678'"):
        resumed(tmp_path)
    commit("abc1234")
    assert len(resumed(tmp_path)[1]) == 5, "a rejected resume should preserve the journal"


def test_resume_rejects_a_dirty_tree(tmp_path: Path, commit: Callable[[str], None]) -> None:
    commit("abc1234-dirty")
    interrupt_run(tmp_path)
    with pytest.raises(OtherRun, match="uncommitted changes"):
        resumed(tmp_path)


def test_stale_compiled_modules_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    code, source = tmp_path / "swim" / "detector.cpython-311.so", tmp_path / "swim" / "detector.py"
    source.parent.mkdir()
    for path in (code, source):
        path.touch()
    monkeypatch.setattr(experiment, "node", SimpleNamespace(__file__=str(tmp_path / "node.py")))
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path / "new")
    os.utime(code, (0, 0))
    with pytest.raises(ClickException, match="compile again"):
        EXPERIMENT.carry_out(QUICK, Where(), tmp_path / "old")


def test_resume_requires_a_checkout(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(experiment, "current_commit", lambda: None)
    interrupt_run(tmp_path)
    with pytest.raises(OtherRun, match="outside of a checkout"):
        resumed(tmp_path)


@pytest.mark.usefixtures("commit")
def test_resume_after_interrupted_finalisation_reruns_nothing(tmp_path: Path) -> None:
    EXPERIMENT.carry_out(QUICK, Where(), tmp_path / "whole")
    broken = tmp_path / "broken"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Journal, "end", interrupt)
        with pytest.raises(KeyboardInterrupt):
            EXPERIMENT.carry_out(QUICK, Where(), broken)
    (broken / RUN).write_text("{")
    rows, ran = resumed(broken)
    assert (rows, ran) == (read_rows(tmp_path / "whole" / ROWS), [])
    assert json.loads((broken / RUN).read_text())["cases"] == 6


def interrupt(journal: Journal) -> None:
    raise KeyboardInterrupt


@pytest.mark.usefixtures("commit")
def test_resume_rejects_a_corrupt_journal(tmp_path: Path) -> None:
    (tmp_path / CASES).write_text("no json\n")
    with pytest.raises(OtherRun, match=r"cannot be read.*Without --resume"):
        resumed(tmp_path)
    assert len(EXPERIMENT.carry_out(QUICK, Where(), tmp_path)) == 6


@pytest.mark.usefixtures("commit")
def test_command_resumes_an_interrupted_run(tmp_path: Path) -> None:
    interrupt_run(tmp_path / "tiny")
    arguments = ("--quick", "--seed", "3", "--jobs", "1", "--out", str(tmp_path))
    result = invoke(*arguments, "--resume")
    assert result.exit_code == 0, result.output
    assert "tiny: 1 of 6 cases already completed" in result.stderr
    interrupt_run(tmp_path / "tiny")
    refused = invoke("--jobs", "1", "--out", str(tmp_path), "--resume")
    assert refused.exit_code == 1
    assert "cases was 6, is 9" in refused.stderr


def press_ctrl_c(*arguments: str) -> str:
    """Interrupt the command at its second case, and return the line that it prints about that."""

    def interrupted(case: Case) -> Sequence[Row]:
        if case.seed == 4:
            raise KeyboardInterrupt
        return run(case)

    result = CliRunner().invoke(replace(EXPERIMENT, run=interrupted).command(), arguments)
    assert result.exit_code == 1
    return next(line for line in result.stderr.splitlines() if line.startswith("Interrupted"))


@pytest.mark.usefixtures("commit")
@pytest.mark.parametrize("adviser", ["experiment", "report"])
def test_suggested_command_resumes_after_ctrl_c(tmp_path: Path, adviser: str) -> None:
    folder = tmp_path / "my results"
    advice = press_ctrl_c("--quick", "--seed=3", "--jobs=1", f"--out={folder}")
    if adviser == "report":
        advice = find(folder, ["tiny"])[1][0].command
    result = invoke(*shlex.split(advice.partition("python -m sims.experiments.tiny")[2]), "--jobs=1")
    assert "1 of 6 cases already completed" in result.stderr
    assert result.exit_code == 0


def test_no_resume_is_suggested_that_would_be_refused(tmp_path: Path, commit: Callable[[str], None]) -> None:
    commit("abc1234-dirty")
    assert "cannot be resumed: the tree has" in press_ctrl_c("--seed=3", "--jobs=1", f"--out={tmp_path}")
    assert "--resume" not in find(tmp_path, ["tiny"])[1][0].command


def test_missing_matplotlib_is_named_before_any_case(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "matplotlib", None)
    result = invoke("--jobs=1", f"--out={tmp_path}")
    assert "pip install -e '.[sims]'" in result.output
    assert not list(tmp_path.iterdir())


def fails_at_seed_4(case: Case) -> Sequence[Row]:
    if case.seed == 4:
        raise RuntimeError("four")
    return run(case)


def invoke(*arguments: str) -> Any:
    return CliRunner().invoke(EXPERIMENT.command(), arguments, catch_exceptions=False)


def test_command_writes_files_and_prints_tables(tmp_path: Path) -> None:
    result = invoke("--quick", "--seed", "3", "--jobs", "1", "--out", str(tmp_path))
    assert result.exit_code == 0, result.output
    rows = read_rows(tmp_path / "tiny" / ROWS)
    assert [row["seed"] for row in rows] == [3, 4, 5] * 2
    assert "Start <at once>" in result.stdout
    assert "mean s" in result.stdout
    assert f"{tmp_path / 'tiny'}: rows.csv" in result.stdout
    assert "tiny" in result.stderr, "notices are on standard error"
    assert f"The plot is {tmp_path / 'tiny' / PLOT}" in result.stdout


def test_parallel_run_matches_serial_run(tmp_path: Path) -> None:
    for jobs in ("1", "2"):
        assert invoke("--jobs", jobs, "--out", str(tmp_path / jobs)).exit_code == 0
    one, two = ((tmp_path / jobs / "tiny" / ROWS).read_bytes() for jobs in ("1", "2"))
    assert one == two
    assert len(one.splitlines()) == 1 + 9, "the full run has more cases than the quick one"


def test_help_describes_the_method_and_baseline() -> None:
    text = invoke("--help").output
    for part in (
        "A start <small>",
        "Second paragraph.",
        "Compared with: nobody & nothing",
        "--quick",
        "--dask ADDRESS",
    ):
        assert part in text, part


@pytest.fixture
def swim_is_tiny(monkeypatch: pytest.MonkeyPatch) -> Experiment:
    """Replace the first registered experiment with the tiny one."""
    experiment = replace(EXPERIMENT, name=NAMES[0])
    module = ModuleType(f"sims.experiments.{NAMES[0]}")
    module.EXPERIMENT = experiment  # type: ignore[attr-defined]
    monkeypatch.setitem(sys.modules, module.__name__, module)
    return experiment


def test_top_level_command_selects_experiments_by_name(swim_is_tiny: Experiment, tmp_path: Path) -> None:
    arguments = [swim_is_tiny.name, "--quick", "--jobs", "1", "--out", str(tmp_path)]
    result = CliRunner().invoke(run_several, arguments, catch_exceptions=False)
    assert result.exit_code == 0, result.output
    assert sorted(path.name for path in (tmp_path / swim_is_tiny.name).iterdir()) == sorted(
        [ROWS, RUN, TABLES, PLOT]
    )
    assert CliRunner().invoke(run_several, ["nothing"]).exit_code == 2


def test_main_runs_the_named_experiment(
    swim_is_tiny: Experiment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "argv", ["swim.py", "--quick", "--jobs", "1", "--out", str(tmp_path)])
    with pytest.raises(SystemExit) as exit_:
        main(swim_is_tiny.name)
    assert exit_.value.code == 0
    assert (tmp_path / swim_is_tiny.name / RUN).is_file()


@pytest.mark.parametrize("name", NAMES)
def test_one_repetition_keeps_each_condition_once(name: str) -> None:
    scale = Scale(quick=False, seed=0, repetitions=1)
    cases = load(name).cases(scale)
    conditions = [repr(replace(case, seed=0)) for case in scale.select(cases)]
    assert sorted(conditions) == sorted({repr(replace(case, seed=0)) for case in cases})


def test_max_nodes_skips_larger_clusters_and_refuses_to_skip_all(tmp_path: Path) -> None:
    scale = Scale(quick=False, seed=0, repetitions=2, max_nodes=32)
    cases = load("detection").cases(scale)
    assert {case.nodes for case in cases} == {32, 128}
    assert {case.nodes for case in scale.select(cases)} == {32}
    result = CliRunner().invoke(run_several, ["detection", "--max-nodes=8", f"--out={tmp_path}"])
    assert "detection has no condition with at most 8 nodes" in result.output


def test_limits_are_recorded_in_the_command(tmp_path: Path) -> None:
    arguments = ["--repetitions=1", "--max-nodes=99", "--jobs=1", f"--out={tmp_path}"]
    assert CliRunner().invoke(EXPERIMENT.command(), arguments).exit_code == 0
    recorded = json.loads((tmp_path / EXPERIMENT.name / RUN).read_text())
    assert recorded["command"].endswith(" --repetitions 1 --max-nodes 99")
