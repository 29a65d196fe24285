"""No module imports from a test file, so that each test file can be changed, moved or deleted alone."""

import ast
from pathlib import Path

import pytest

TESTS = Path(__file__).parent


def imported_test_files(source):
    """Return the names of the test files that a module imports, or imports from."""
    names = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import():
                names += [alias.name for alias in node.names]
            case ast.ImportFrom():
                package = "tests" if node.level else ""
                names += [".".join(filter(None, (package, node.module, alias.name))) for alias in node.names]
    ours = [name.split(".") for name in names if name.startswith("tests.")]
    return [part for parts in ours for part in parts if part.startswith("test_")]


@pytest.mark.long
def test_no_module_imports_from_a_test_file():
    offences = [
        f"{path.relative_to(TESTS.parent)} imports {name}"
        for path in TESTS.rglob("*.py")
        for name in imported_test_files(path.read_text("utf-8"))
    ]
    assert not offences, "move the helper to tests/support, or beside its tests if one folder uses it"


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("from tests.cli.test_ask import invoke", ["test_ask"]),
        ("from tests.cli import test_ask", ["test_ask"]),
        ("import tests.cli.test_ask", ["test_ask"]),
        ("def f():\n    from .test_ask import invoke", ["test_ask"]),
        ("from . import test_ask", ["test_ask"]),
        ("from tests.support.commands import invoke", []),
        ("from tooz.tests import test_coordination", []),
    ],
)
def test_every_form_of_import_is_detected(source, names):
    assert imported_test_files(source) == names
