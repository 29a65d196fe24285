"""Runs the last release's examples and the samples of its manual against this checkout's library.

    python -m tests.compat.released_samples manual|servers|sdks [PYTEST ARGUMENTS]

Most samples need a driver, which starts several processes, sends signals and compares the output. Those
drivers are the release's own tests of its pages and examples, so they are extracted with the samples. The
parts of them that import an internal name are left out, and the samples themselves are never changed.

A failure is a broken promise, unless `breaks.py` lists it.
"""

import ast
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

from sims.scorecard.archive import ROOT, extract
from tests.compat.breaks import BREAKS
from tests.compat.public import is_internal
from tests.support.releases import LAST_RELEASE, Release

SUITES = {
    "manual": ("tests/docs/test_*.py", "tests/integration/test_example*.py"),
    "servers": ("tests/servers/test_*.py",),
    "sdks": tuple(f"tests/sdks/test_{name}.py" for name in ("manual", "tracing", "tools", "conversations")),
}
"""The drivers, by the environment of `tox.ini` that has their packages."""
NOT_SAMPLES = (
    # These compare the text of the release's pages with the library, or with other files.
    "test_api.py",
    "test_protocol.py",
    "test_wrapping.py",
    "test_relative_links_resolve",
    # These depend on the timing of the protocol, or on the wording of a report.
    "test_testing_page_shows_the_schedule_that_the_search_finds",
    # The maintainers' commands are not public.
    "test_commands_exist and (CONTRIBUTING.md or docs/internals or docs/results or sims)",
)
"""Expressions for `pytest -k` that match the tests in those files that run no sample for users."""


def without_internals(source):
    """Remove the top-level statements that import an internal name, and all that depend on those."""
    statements, lines, lost = ast.parse(source).body, source.splitlines(keepends=True), set()
    while removed := [statement for statement in statements if _needs(statement, lost)]:
        for statement in removed:
            statements.remove(statement)
            lost |= _defined_by(statement)
            first = min(node.lineno for node in (statement, *getattr(statement, "decorator_list", ())))
            for number in range(first - 1, statement.end_lineno):
                lines[number] = "\n"  # so that tracebacks match the release's file
    return "".join(lines)


def _needs(statement, lost):
    for node in ast.walk(statement):
        match node:
            case ast.ImportFrom(module=str(module), names=names):
                if any(is_internal(f"{module}.{alias.name}") for alias in names):
                    return True
            case ast.Import(names=names) if any(is_internal(alias.name) for alias in names):
                return True
            case ast.Name(id=name) if name in lost:
                return True
    return False


def _defined_by(statement):
    match statement:
        case ast.Import(names=names) | ast.ImportFrom(names=names):
            return {alias.asname or alias.name for alias in names}
        case ast.FunctionDef(name=name) | ast.AsyncFunctionDef(name=name) | ast.ClassDef(name=name):
            return {name}
    names = (node for node in ast.walk(statement) if isinstance(node, ast.Name))
    return {node.id for node in names if isinstance(node.ctx, ast.Store)}


def drivers_in(folder, *suites):
    return sorted(path for suite in suites for pattern in SUITES[suite] for path in folder.glob(pattern))


def prepare(folder, library=ROOT / "gossipgroups"):
    """Fill a folder with the last release, but link its library and simulator to today's."""
    extract(LAST_RELEASE, folder, ".", ":!gossipgroups", ":!sims")
    (folder / "gossipgroups").symlink_to(library)
    (folder / "sims").symlink_to(ROOT / "sims")
    for path in (*drivers_in(folder, *SUITES), *folder.glob("tests/**/conftest.py")):
        path.write_text(without_internals(path.read_text("utf-8")), "utf-8")


def _pytest(folder, *arguments, **options):
    samples = " and ".join(f"not ({expression})" for expression in NOT_SAMPLES)
    command = [sys.executable, "-m", "pytest", "-q", "--continue-on-collection-errors", "-k", samples]
    environment = Release(LAST_RELEASE, folder).environment
    return subprocess.run([*command, *arguments], cwd=folder, env=environment, check=False, **options)


def collect(folder):
    """Return the ids of all samples, and the paths of the drivers that cannot be imported."""
    result = _pytest(folder, "--collect-only", *drivers_in(folder, *SUITES), capture_output=True, text=True)
    lines = result.stdout.splitlines()
    ids = [line for line in lines if line.startswith("tests/") and ".py::" in line]
    assert ids, result.stdout + result.stderr
    return ids, [line.split()[1] for line in lines if line.startswith("ERROR tests/")]


def run(folder, *arguments):
    """Return whether each test that ran has passed, by its id. A driver that cannot be imported fails."""
    report = folder / "report.xml"
    status = _pytest(folder, f"--junitxml={report}", *arguments).returncode
    if status not in (0, 1):
        raise RuntimeError(f"cannot run the samples: pytest exited with status {status}; see its output")
    outcomes = {}
    for case in ElementTree.parse(report).iter("testcase"):  # noqa: S314 - pytest has just written it
        module, name = case.get("classname"), case.get("name")
        test = f"{module.replace('.', '/')}.py::{name}" if module else f"{name.replace('.', '/')}.py"
        tags = {child.tag for child in case}
        if tags & {"failure", "error"}:
            outcomes[test] = False
        elif "skipped" not in tags:
            outcomes.setdefault(test, True)
    return outcomes


def covers(listed, test):
    """Return whether an id of `breaks.py` stands for this test."""
    return test == listed or test.startswith((f"{listed}[", f"{listed}::"))


def surprises(outcomes, breaks):
    """Return a line for each sample that fails and is not listed, or passes and is."""
    listed = [sample for each in breaks for sample in each.samples]
    return [
        f"{test} passes; remove it from tests/compat/breaks.py"
        if has_passed
        else f"{test} fails; fix the library, or list it in tests/compat/breaks.py"
        for test, has_passed in outcomes.items()
        if has_passed == any(covers(sample, test) for sample in listed)
    ]


def main(suite="", *arguments):
    if suite not in SUITES:
        raise SystemExit(f"cannot run the samples: there is no suite {suite!r}; name one of {list(SUITES)}")
    with TemporaryDirectory() as name:
        folder = Path(name).resolve()
        prepare(folder)
        # An id or a file among the arguments replaces the whole suite.
        is_narrowed = any(argument.startswith("tests/") for argument in arguments)
        outcomes = run(folder, *arguments, *([] if is_narrowed else drivers_in(folder, suite)))
    if not outcomes:
        raise SystemExit(f"no sample of {suite!r} has run; install the packages that tox.ini lists for it")
    if lines := surprises(outcomes, BREAKS):
        raise SystemExit("\n".join(lines))
    print(f"{sum(outcomes.values())} of {len(outcomes)} samples pass, and any others are broken on purpose")


if __name__ == "__main__":
    main(*sys.argv[1:])
