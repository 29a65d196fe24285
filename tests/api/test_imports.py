"""Lazy imports of the top-level package."""

from __future__ import annotations

from modulefinder import ModuleFinder
from pathlib import Path

import pytest

import gossipgroups
from tests.cli.test_commands import run_code


def test_all_public_names_can_be_imported() -> None:
    result = run_code(
        "from gossipgroups import *; import gossipgroups; print(set(gossipgroups.__all__) - set(dir()))"
    )
    assert (result.stdout, result.stderr) == ("set()\n", "")
    assert set(gossipgroups.__all__) <= set(dir(gossipgroups))


def test_bundlers_find_every_lazily_imported_module(tmp_path: Path) -> None:
    """PyInstaller and its peers follow import statements in bytecode, as `modulefinder` does."""
    (tmp_path / "program.py").write_text("import gossipgroups")
    finder = ModuleFinder(path=[str(Path(gossipgroups.__file__).parents[1])])
    finder.run_script(str(tmp_path / "program.py"))
    loaded = run_code("import sys; from gossipgroups import *; print(*sys.modules)").stdout.split()
    assert "gossipgroups.blocking" in loaded
    assert {name for name in loaded if name.startswith("gossipgroups")} <= finder.modules.keys()


@pytest.mark.parametrize("used", ["blocking.get_coordinator", "coordinator.Coordinator"])
def test_submodules_are_accessible_without_explicit_import(used: str) -> None:
    result = run_code(f"import gossipgroups; gossipgroups.{used}")
    assert (result.returncode, result.stderr) == (0, "")


def test_unknown_name_raises_attribute_error() -> None:
    with pytest.raises(AttributeError, match="module 'gossipgroups' has no attribute 'get_cordinator'"):
        _ = gossipgroups.get_cordinator  # type: ignore[attr-defined]
