"""The command runs exactly what is outdated, and survives failures and interruptions."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from checks.inputs import EVERYTHING, code
from checks.task import OUTPUT, RECORD, STATE, Task
from tests.checks.support import ROOT, invoke, outdated, write
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.usefixtures("checkout")

RUNS = Path("build/runs")


def task(name, then="true", **options):
    """A task that reads the folder of its name, and notes that it has run."""
    write(f"{name}/input.py", "1")
    return Task(name, f"echo {name} >>{RUNS}; {then}", (code(f"{name}/"),), **options)


def take_runs():
    runs = RUNS.read_text("utf-8").split() if RUNS.exists() else []
    RUNS.unlink(missing_ok=True)
    return runs


@pytest.mark.parametrize(
    "change",
    [
        pytest.param(lambda: write("a/input.py", "22"), id="edited"),
        pytest.param(lambda: write("a/deep/new.py"), id="added"),
        pytest.param(lambda: os.remove("a/input.py"), id="deleted"),
        pytest.param(lambda: os.rename("a/input.py", "a/renamed.py"), id="renamed"),
    ],
)
@pytest.mark.parametrize("is_tracked", [False, True])
def test_change_outdates_only_the_task_that_reads_the_file(change, is_tracked):
    tasks = [task("a"), task("b")]
    write("a/other.py")
    if is_tracked:
        subprocess.run(["git", "add", "."], check=True)
    assert invoke(tasks).exit_code == 0
    assert (take_runs(), outdated(tasks)) == (["a", "b"], set())

    change()
    assert outdated(tasks) == {"a"}
    assert invoke(tasks).exit_code == 0
    assert (take_runs(), outdated(tasks)) == (["a"], set())


def test_deleting_the_last_input_outdates_a_task():
    tasks = [task("a")]
    invoke(tasks)
    os.remove("a/input.py")
    assert outdated(tasks) == {"a"}


def test_new_modification_times_and_ignored_files_outdate_nothing():
    tasks = [task("a")]
    write(".gitignore", "/build/\n*.pyc\n")
    invoke(tasks)
    os.utime("a/input.py", (1, 1))
    write("a/input.pyc")
    assert outdated(tasks) == set()


def test_another_command_outdates_a_task():
    invoke([task("a")])
    assert "its command has changed" in invoke([task("a", then="echo")], "--list").output


def test_failed_task_stays_outdated_and_does_not_stop_the_others():
    tasks = [task("a", then="echo the cause; test -e build/fixed"), task("b")]
    result = invoke(tasks)
    assert (result.exit_code, take_runs(), outdated(tasks)) == (1, ["a", "b"], {"a"})
    assert "\n    the cause\n" in result.output
    assert not (OUTPUT / "a.log").exists()

    write("build/fixed")
    assert (invoke(tasks).exit_code, take_runs(), outdated(tasks)) == (0, ["a"], set())
    assert "\nthe cause\n" in (OUTPUT / "a.log").read_text("utf-8")


def test_forced_task_that_fails_becomes_outdated():
    tasks = [task("a", then="test ! -e build/broken")]
    invoke(tasks)
    write("build/broken")
    assert (invoke(tasks, "--force").exit_code, outdated(tasks)) == (1, {"a"})


@pytest.mark.parametrize("edit", ["echo 2 >>a/input.py", "touch a/new.py"])
def test_task_whose_inputs_change_while_it_runs_stays_outdated(edit):
    tasks = [task("a", then=edit)]
    result = invoke(tasks)
    assert (result.exit_code, outdated(tasks)) == (1, {"a"})
    assert "changed while the task ran" in result.output


def test_run_fails_if_a_later_task_outdates_an_earlier_one():
    assert invoke([task("a"), task("b", then="echo 2 >>a/input.py")]).exit_code == 1


def test_task_without_its_program_stays_outdated():
    tasks = [task("a", programs=("no-such-program",))]
    assert "cannot run without no-such-program" in invoke(tasks, "--list").output
    assert (invoke(tasks).exit_code, take_runs(), outdated(tasks)) == (1, [], {"a"})


def test_tasks_are_selected_by_name_and_by_their_demands(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    tasks = [task("a1"), task("a2", needs_root=True), task("b", needs_idle=True)]
    listing = [line.split()[:2] for line in invoke(tasks, "--list").output.splitlines()]
    assert listing[1:3] == [["a2", "root"], ["b", "idle"]]
    assert outdated(tasks, "a*") == outdated(tasks, "--without", "idle") == {"a1", "a2"}
    assert outdated(tasks, "--skip", "a*") == {"b"}
    assert invoke(tasks, "c").exit_code == 2
    assert (invoke(tasks, "--without", "root").exit_code, take_runs()) == (0, ["a1", "b"])
    assert (invoke(tasks).exit_code, take_runs()) == (1, [])


def test_task_is_skipped_for_a_reason_only_after_its_prerequisite_has_passed():
    tasks = [task("a", then="test -e build/fixed"), task("b", after="a", reason_to_skip=lambda: "of a")]
    invoke(tasks)
    assert (take_runs(), outdated(tasks)) == (["a"], {"a", "b"})
    write("build/fixed")
    invoke(tasks)
    assert (take_runs(), outdated(tasks)) == (["a"], set())
    invoke(tasks, "--force", "b")
    assert take_runs() == ["b"]


def test_forced_command_gets_this_python_its_variables_and_a_new_seed():
    script = "import os, sys; print(sys.executable, os.environ['SHIFT'])"
    tasks = [task("a", then=f'SHIFT=$SEED python -c "{script}"')]
    seeds = set()
    for _ in range(2):
        invoke(tasks, "--force")
        command, printed = (OUTPUT / "a.log").read_text("utf-8").splitlines()
        python, seed = printed.rsplit(maxsplit=1)
        assert python == sys.executable
        assert f"SHIFT={seed} " in command
        seeds.add(seed)
    assert len(seeds) == 2


def test_seed_changes_only_with_the_library_that_the_task_reads():
    inputs = (code("gossipgroups/read/", "checker/"),)
    tasks = [Task(name, f"echo $SEED >>{RUNS}; false", inputs) for name in "ab"]

    def seeds_after_change(path, text):
        write(path, text)
        invoke(tasks)
        return take_runs()

    first = seeds_after_change("gossipgroups/read/rules.py", "1")
    assert len(set(first)) == len(tasks)
    assert seeds_after_change("checker/measures.py", "2") == first
    assert seeds_after_change("gossipgroups/unread.py", "3") == first
    assert set(seeds_after_change("gossipgroups/read/rules.py", "4")).isdisjoint(first)


def save_and_clone(tasks):
    """Keep only what a commit would carry."""
    assert invoke(tasks, "--save").exit_code == 0
    shutil.rmtree(STATE)


def test_saved_passes_count_in_a_new_clone_until_an_input_or_the_command_changes():
    tasks = [task("a"), task("b"), task("broken", then="false"), Task("all", "true", (EVERYTHING,))]
    invoke(tasks)
    save_and_clone(tasks)
    assert outdated(tasks) == {"broken"}
    assert outdated([task("b", then="echo")]) == {"b"}
    write("a/input.py", "2")
    assert outdated(tasks) == {"a", "broken", "all"}


@pytest.mark.parametrize("argument", ["a", "--skip=a", "--without=root", "--force", "--list"])
def test_save_refuses_arguments_that_it_would_ignore(argument):
    result = invoke([task("a")], "--save", argument)
    assert result.exit_code == 2
    assert not RECORD.exists()


def test_failure_withdraws_a_saved_pass():
    tasks = [task("a", then="test ! -e build/broken"), task("b")]
    invoke(tasks)
    save_and_clone(tasks)
    write("build/broken")
    invoke(tasks, "--force")
    assert outdated(tasks) == {"a"}


def test_measurement_is_saved_only_once_its_results_are_in_the_manual():
    tasks = [task("a", published_by="tables"), task("tables")]
    invoke(tasks, "a")
    save_and_clone(tasks)
    assert outdated(tasks) == {"a", "tables"}
    invoke(tasks)
    save_and_clone(tasks)
    write("tables/input.py", "2")
    save_and_clone(tasks)
    assert outdated(tasks) == {"tables"}


@pytest.mark.parametrize("has_old_results", [False, True])
def test_prerequisite_that_passed_in_another_checkout_is_repeated_for_its_results(has_old_results):
    scores = STATE / "scores"
    seen = []

    def reason_to_skip():
        seen.append(scores.read_text("utf-8"))
        return "of a"

    readers = [task(name, after="a", reason_to_skip=reason_to_skip) for name in "bc"]
    old, new = ([task("a", then=f"printf {version} > {scores}"), *readers] for version in ("old", "new"))
    invoke(old, "a")
    old_state = shutil.move(STATE, "build/old")
    invoke(new, "a")
    save_and_clone(new)
    if has_old_results:
        shutil.move(old_state, STATE)
    take_runs()

    assert invoke(new).exit_code == 0
    assert (take_runs(), seen) == (["a"], ["new", "new"])


def test_record_with_a_merge_conflict_is_refused():
    write(RECORD, "<<<<<<< HEAD")
    result = invoke([task("a")])
    assert result.exit_code == 1
    assert f"cannot read {RECORD}" in result.output


WAITER = """
import time
from pathlib import Path

try:
    Path("build/waiting").touch()
    while not Path("build/go").exists():
        time.sleep(0.01)
except KeyboardInterrupt:
    time.sleep(0.3)  # a slow cleanup
    Path("build/cleaned").touch()
    raise
"""
RUNNER = """
import os, runpy, sys, types
from checks.inputs import EVERYTHING, code
from checks.task import Task

sys.modules["checks.tasks"] = tasks = types.ModuleType("tasks")
tasks.TASKS = [Task(name, command, (code(f"{{name}}/"),)) for name, command in {commands}]
os.chdir = lambda path: None  # stay in the test's checkout
runpy.run_module("checks", run_name="__main__")
"""


@pytest.mark.parametrize("signal_name", ["SIGINT", "SIGTERM", "SIGKILL"])
def test_interrupted_run_continues_with_the_unfinished_task(signal_name):
    write("waiter.py", WAITER)
    tasks = [task("a"), task("b", then="python waiter.py"), task("c")]
    script = RUNNER.format(commands=[(each.name, each.command) for each in tasks])
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(ROOT), *sys.path])}
    with subprocess.Popen([sys.executable, "-c", script], env=environment) as runner:
        try:
            wait_until(Path("build/waiting").exists)
            runner.send_signal(getattr(signal, signal_name))
            assert runner.wait(LIMIT) != 0
            assert Path("build/cleaned").exists() == (signal_name != "SIGKILL")
        finally:
            write("build/go")
    assert (take_runs(), outdated(tasks)) == (["a", "b"], {"b", "c"})
    assert (invoke(tasks).exit_code, take_runs()) == (0, ["b", "c"])
