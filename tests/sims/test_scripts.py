"""Tests for what all scripts share: the first line, `--quick`, progress, resuming and missing packages."""

import os
import shlex
import signal
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from sims import explore
from sims.endurance import __main__ as endurance
from sims.endurance.conditions import CONDITIONS
from sims.processes import progress
from sims.scripts.catalogue import BY_NAME, LONG
from tests.support.arguments import parse

ROOT = Path(__file__).parents[2]
LONG_SCRIPTS = [name for name, script in BY_NAME.items() if script.seconds > LONG]
GUIDED = "sims.fuzz.guided"


def test_long_scripts_and_no_others_have_a_quick_form() -> None:
    assert [name for name, script in BY_NAME.items() if script.quick_seconds] == LONG_SCRIPTS
    assert max(BY_NAME[name].quick_seconds for name in LONG_SCRIPTS) <= LONG


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.parametrize("name", LONG_SCRIPTS)
def test_first_line_names_a_quick_form_that_is_accepted(name: str, tmp_path: Path) -> None:
    if name == GUIDED and find_spec("atheris") is None:
        pytest.skip("atheris is not installed")
    if name == "sims.peers" and sys.platform != "linux":
        pytest.skip("the benchmark reads /proc")
    with subprocess.Popen(
        [sys.executable, "-m", *name.split()],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT), "TMPDIR": str(tmp_path)},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        try:
            line = process.stdout.readline()
        finally:
            process.send_signal(signal.SIGINT)  # so that it removes its workers and namespaces
            process.communicate()
    assert line.startswith("Running ")
    command = line.split("`")[1]
    assert command.startswith(f"python -m {name} ")
    assert name == GUIDED or not parse(command)


def test_other_options_override_quick() -> None:
    quick, mixed = (
        explore.main.make_context("", flags.split()).params for flags in ("--quick", "--seeds 7 --quick")
    )
    assert quick != explore.main.make_context("", []).params
    assert mixed == quick | {"seeds": 7}


def resumed_parameters(command, flags: str):
    advice = CliRunner().invoke(command, flags.split()).stderr.partition("To resume: ")[2].splitlines()[0]
    return command.make_context("", shlex.split(advice)[3:]).params


def test_explore_resumes_at_the_interrupted_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    def examine(seed: int, **_options):
        if seed == 12:
            raise KeyboardInterrupt
        return explore.Finding(seed, None, explore.Counter(), frozenset(), 0.0)

    monkeypatch.setattr(explore, "examine", examine)
    parameters = resumed_parameters(explore.main, "--fleet --first-seed 10 --seeds 5 --jobs 1")
    assert [parameters[name] for name in ("first_seed", "seeds", "fleet", "jobs")] == [12, 3, True, 1]


@pytest.mark.parametrize(
    ("flags", "broken", "status"), [("--seeds=1", None, 1), ("--quick", None, 0), ("--quick", "bug", 1)]
)
def test_quick_exploration_fails_only_on_a_violation(
    monkeypatch: pytest.MonkeyPatch, flags, broken, status
) -> None:
    finding = explore.Finding(0, broken, explore.Counter(), frozenset(), 0.0)
    monkeypatch.setattr(explore, "examine", lambda *_, **__: finding)
    monkeypatch.setattr(explore, "MAX_SHRUNK", 0)
    result = CliRunner().invoke(explore.main, [flags, "--jobs=1"], catch_exceptions=False)
    assert result.exit_code == status


def test_endurance_resumes_with_its_remaining_conditions(monkeypatch: pytest.MonkeyPatch) -> None:
    first, *others = CONDITIONS

    def endure(plan):
        if plan.condition != first:
            raise BaseExceptionGroup("from trio", [KeyboardInterrupt()])
        return SimpleNamespace(failures=list)

    monkeypatch.setattr(endurance, "endure", endure)
    monkeypatch.setattr(endurance, "_figures", lambda _result: ())
    parameters = resumed_parameters(endurance.main, "--hours 50 --jobs 1")
    assert (list(parameters["conditions"]), parameters["hours"]) == (others, 50)


def test_progress_in_a_pipe_is_a_line_now_and_then(monkeypatch: pytest.MonkeyPatch, capsys) -> None:
    now = 0
    monkeypatch.setattr(progress, "time", SimpleNamespace(monotonic=lambda: now))
    with progress.open_progress(3600, "cases") as shown:
        while now < 3600:
            now += 1
            shown.step()
    printed = capsys.readouterr()
    assert printed.out == ""
    assert printed.err.splitlines()[:2] == ["cases: 5/3600 after 5 s", "cases: 10/3600 after 10 s"]
    assert 30 < printed.err.count("\n") < 100


@pytest.mark.long
@pytest.mark.parametrize(
    ("script", "package", "advice"),
    [
        ("sims", "click", ".[sims]"),
        ("sims.experiments.rapid", "rich", ".[sims]"),
        (GUIDED, "atheris", "pip install atheris"),
    ],
)
def test_missing_package_is_named_without_a_traceback(script, package, advice, tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(f"import sys\nsys.modules[{package!r}] = None\n")
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(ROOT)])}
    command = [sys.executable, "-m", *script.split()]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    (line,) = result.stderr.splitlines()
    assert advice in line
    assert result.returncode == 1
