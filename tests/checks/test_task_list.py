"""The tasks agree with the checkout: their command lines parse, and their inputs are complete."""

import re
import shlex
import subprocess
import sys
from configparser import ConfigParser
from contextlib import chdir
from functools import cache
from importlib import import_module

import click
import pytest

import gossipgroups
from checks import experiments
from checks.inputs import ALL_CODE, ALL_CODE_BUT_CALLING, CORE_BUT_JOBS, EVERYTHING, LIBRARY
from checks.ledger import list_checkout
from checks.task import STATE
from checks.tasks import EXPERIMENTS, JOB_EXPERIMENTS, LARGE_EXPERIMENTS, TASKS
from sims.experiments import NAMES
from tests import installed
from tests.checks.support import ROOT
from tests.test_architecture import imports

pytestmark = pytest.mark.usefixtures("_in_checkout")

JOBS = "gossipgroups/jobs/"
OPTIONAL_ENVIRONMENTS = {"explore", "fuzz", "macos"}
"""Longer forms of what CI or a task already runs."""
WITH_NARROW_INPUTS = [
    task
    for task in TASKS
    if {ALL_CODE, ALL_CODE_BUT_CALLING, EVERYTHING}.isdisjoint(task.inputs)
    and not task.name.startswith(("docs-", "tables"))
]
"""The other tasks depend on nearly all code, or they concern pages, and CI covers changes to their code."""


@pytest.fixture(scope="module")
def _in_checkout():
    with chdir(ROOT):
        yield


@cache
def sources():
    return {path: (ROOT / path).read_text("utf-8") for path in list_checkout() if path.endswith(".py")}


@cache
def tox_environments():
    """Return each environment's section of tox.ini."""
    parser = ConfigParser(interpolation=None)
    parser.read(ROOT / "tox.ini", "utf-8")
    environments = {}
    for section in parser.sections():
        if match := re.fullmatch(r"testenv:([^{]+)(?:\{(.*)\})?", section):
            for factor in (match[2] or "").split(","):
                environments[match[1] + factor] = parser[section]
    return environments


def calls_of(task):
    """Yield the module and the arguments of each `python -m`, also of those that tox passes arguments to."""
    for command in task.command.replace("$SEED", "1").split("&&"):
        words = [word for word in shlex.split(command) if not re.match(r"[A-Z_]+=", word)]
        assert words[:2] == ["python", "-m"]
        module, *arguments = words[2:]
        if module != "tox":
            yield module, arguments
            continue
        environment, *rest = arguments[arguments.index("-e") + 1 :]
        assert rest[:1] in ([], ["--"])
        commands = tox_environments()[environment]["commands"].replace("\\\n", " ")
        assert not rest or "{posargs}" in commands
        for module in re.findall(r"python -m (\S+)", commands):
            yield module, rest[1:]


def parse(command, arguments):
    """Let click validate the arguments, without running the command."""
    if isinstance(command, click.Group):
        command, arguments = command.commands[arguments[0]], arguments[1:]
    command.make_context("command", list(arguments))


def path_of(module):
    """Return the file that `import module` runs, or `None` if it is not ours."""
    stem = module.replace(".", "/")
    return next((path for path in (f"{stem}.py", f"{stem}/__init__.py") if path in sources()), None)


def main_of(module):
    return f"{module}.__main__" if path_of(f"{module}.__main__") else module


@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
def test_command_line_is_valid(task):
    for variable in re.findall(r"\b([A-Z_]+)=", task.command):
        readers = [text for path, text in sources().items() if not re.match("(tests/)?checks/", path)]
        assert any(f'"{variable}"' in text for text in readers), f"nothing reads {variable}"
    for module, arguments in calls_of(task):
        if module == "pytest":
            for target in re.findall(r"tests/\S+", " ".join(arguments)):
                path, _, test = target.partition("::")
                assert (ROOT / path).exists()
                assert not test or f"def {test}(" in sources()[path]
        elif module.startswith("sims.experiments."):
            parse(import_module(module).EXPERIMENT.command(), arguments)
        elif module.startswith(("sims.", "checks.")):
            parse(import_module(main_of(module)).main, arguments)
        elif arguments:
            # argparse checks the arguments before --help, except for unknown ones.
            command = [sys.executable, "-m", module, *arguments, "--help"]
            text = subprocess.run(command, capture_output=True, encoding="utf-8", check=True).stdout
            assert {word for word in arguments if word.startswith("--")} <= set(re.findall(r"--[\w-]+", text))
        else:
            assert path_of(main_of(module))


@cache
def imported_by(path):
    modules = imports(sources()[path])
    packages = {module.rsplit(".", depth)[0] for module in modules for depth in range(module.count(".") + 1)}
    return {found for module in packages if (found := path_of(module))}


def files_imported_from(paths):
    found, pending = set(), list(paths)
    while pending:
        if (path := pending.pop()) not in found:
            found.add(path)
            pending += imported_by(path)
    return found


def files_imported_by(task):
    modules = [module for module, _ in calls_of(task) if module != "pytest"]
    # An experiment's `__main__` imports its package by name.
    entries = [path_of(name) for module in modules for name in (module, main_of(module))]
    entries += [word for _, arguments in calls_of(task) for word in arguments if word in sources()]
    entries += [path for path in sources() if path.startswith(f"tests/{task.name}/")]
    if task.name == "wheels":
        entries += [path_of(installed.__name__), *installed.QUICK]
    assert entries
    return {path for path in files_imported_from(entries) if sources()[path].strip()}


@cache
def uses_jobs(path):
    """Return whether a file imports from the jobs package, or calls one of its public names."""
    names = [
        name
        for name in gossipgroups.__all__
        if getattr(getattr(gossipgroups, name), "__module__", "").startswith("gossipgroups.jobs")
    ]
    is_importer = any(imported.startswith(JOBS) for imported in imported_by(path))
    return is_importer or bool(re.search(rf"\b({'|'.join(names)})\b", sources()[path]))


def files_that_can_start_jobs(task):
    outside = {path for path in files_imported_by(task) if not path.startswith(JOBS)}
    return sorted(
        path
        for path in outside
        # The rest of the library only reports on the jobs that others have started.
        if (path.startswith("gossipgroups/simulator/") or path not in LIBRARY) and uses_jobs(path)
    )


@pytest.mark.parametrize("task", WITH_NARROW_INPUTS, ids=lambda task: task.name)
def test_inputs_include_everything_that_the_command_imports(task):
    imported = files_imported_by(task)
    if CORE_BUT_JOBS in task.inputs:
        assert files_that_can_start_jobs(task) == []
        imported = {path for path in imported if not path.startswith(JOBS)}
    assert sorted(imported - set(task.select_inputs(imported))) == []


@pytest.mark.parametrize("name", ["scorecard", *(f"experiment-{name}" for name in JOB_EXPERIMENTS)])
def test_task_that_starts_jobs_is_recognised(name):
    assert files_that_can_start_jobs(next(task for task in TASKS if task.name == name))


def test_every_input_exists():
    files = list_checkout()
    sets = {inputs for task in TASKS for inputs in task.inputs}
    prefixes = {prefix for inputs in sets for prefix in (*inputs.prefixes, *inputs.exceptions)}
    missing = {prefix for prefix in prefixes if not any(path.startswith(prefix) for path in files)}
    assert {prefix for prefix in missing if not prefix.startswith(str(STATE))} == set()


def test_names_are_unique_and_prerequisites_come_first():
    names = [task.name for task in TASKS]
    assert len(set(names)) == len(names)
    assert all(names.index(task.after) < names.index(task.name) for task in TASKS if task.after)


def test_every_tox_environment_is_run_by_ci_or_a_task():
    in_ci = re.findall(r"-e ([\w,-]+)", (ROOT / ".ci/run").read_text("utf-8"))
    in_tasks = re.findall(r"-e ([\w-]+)", " ".join(task.command for task in TASKS))
    covered = {*",".join(in_ci).split(","), *in_tasks}
    assert tox_environments().keys() - covered == OPTIONAL_ENVIRONMENTS


def test_every_test_that_reads_a_page_belongs_to_a_check_of_the_docs():
    commands = " ".join(task.command for task in TASKS if task.name.startswith("docs-"))
    readers = [
        path
        for path, text in sources().items()
        if re.match(r"tests/(?!docs/|checks/)(.*/)?test_", path) and re.search(r'/ "(docs|README\.md)', text)
    ]
    assert readers
    assert [path for path in readers if path.rpartition("/")[2].removesuffix(".py") not in commands] == []


def test_appendix_shows_the_experiments_with_the_arguments_of_their_tasks():
    assert sorted(EXPERIMENTS) == sorted(NAMES)
    appendix = experiments.APPENDIX.read_text("utf-8")
    for name, arguments in EXPERIMENTS.items():
        assert f"python -m sims.experiments.{name} {arguments}".strip() + "\n```" in appendix
    assert all(experiments._measured_release(name) for name in LARGE_EXPERIMENTS)
