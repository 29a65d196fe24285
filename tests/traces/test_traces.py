"""The scenarios have traces to compare, and the reading guide and its pages name files that exist."""

import re
from pathlib import Path

import pytest

from tests.traces.runner import SCENARIOS, rewrite

ROOT = Path(__file__).parents[2]
PAGES = ROOT / "docs" / "internals"


@pytest.mark.parametrize("path", SCENARIOS, ids=lambda path: path.stem)
def test_scenario_has_a_trace(path: Path) -> None:
    assert re.search(r"^----\n +\d", path.read_text("utf-8"), re.M)


def test_stale_trace_is_replaced() -> None:
    assert rewrite("# comment\nstart a\nwait 0.1\n----\n    9.0  stale\n") == (
        "# comment\nstart a\nwait 0.1\n----\n"
        "    0.0  a -> a  Proof(none) Ping\n"
        "    2.0  a       ICMP: the port of a is closed\n"
        "    2.0  a       open_coordinator returns\n"
    )


def test_reading_guide_names_every_scenario() -> None:
    named = re.findall(r"tests/traces/(\w+\.txt)", (PAGES / "design.md").read_text("utf-8"))
    assert sorted(set(named)) == [path.name for path in SCENARIOS]


@pytest.mark.parametrize("page", ["design.md", "protocol.md", "simulation.md"])
def test_named_files_exist(page: str) -> None:
    """Paths are relative to the package, unless they start with `sims/` or `tests/`."""
    names = re.findall(r"`([\w/]+(?:\.py|\.txt|/))`", (PAGES / page).read_text("utf-8"))
    paths = [ROOT / ("" if name.startswith(("sims/", "tests/")) else "gossipgroups") / name for name in names]
    assert paths
    assert [path for path in paths if not path.exists()] == []
