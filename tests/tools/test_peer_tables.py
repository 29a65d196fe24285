"""The comparison with Serf and kinship is written into the manual from the output of its command."""

import json
import shutil
from math import inf

import click
import pytest
from click.testing import CliRunner

from sims.peers import __main__ as command
from sims.peers.phases import Options
from sims.peers.report import Report, pool
from sims.peers.systems import System
from tests.tools import figures
from tests.tools.conftest import ROOT
from tests.tools.figures import MARKED_TABLE, OTHER_LIBRARIES
from tests.tools.peer_tables import SYSTEMS, tables

CHANGES = ("join", "join_running", "leave", "kill", "lost", "broadcast", "query")
STARTS = ("exec_call", "exec", "fork_call", "fork")
IDLE_COSTS = ("idle_cpu", "idle_bytes", "rss", "pss")
SAMPLE_COUNTS = {
    "peers": dict.fromkeys((*CHANGES, *STARTS, *IDLE_COSTS), 1) | {"holds": 3},
    "peers-80ms": dict.fromkeys((*CHANGES, "round_trip", "congested"), 1),
}
"""What each published command measures in one run. Only the counts of holds and uploads appear in labels."""


def output_of(runs, skipped=None):
    """Return what the command prints with `--json` after these runs."""
    options = Options(16, 3, 1.0, 1.0, (5,), 30.0, (), isolated=True, runs=len(runs))
    systems = [System(name, "1") for name in SYSTEMS]
    return json.dumps(Report(systems, skipped or {}, options, pool(runs), (0.0, 0.0), runs).as_object())


def markdown_of(runs):
    return "\n".join(table.markdown() for table in tables(json.loads(output_of(runs))))


def by_system(*samples):
    return dict(zip(SYSTEMS, samples, strict=False))


def test_times_have_two_digits_and_ratios_the_range_of_the_runs():
    runs = [
        {
            "kill": by_system([ours], [6.66], [0.0105]),
            "query": by_system([0.026], [6.4]),
            "rss": by_system([33.94], [14.31], [24.9]),
            "holds": by_system([0.0], [1.0], [0.0]),
            "exec": by_system([10 * ours], [0.3784], [1.2]),
        }
        for ours in (0.0151, 0.0212, 0.0304)
    ]
    lines = markdown_of(runs).splitlines()
    assert "| killed process, ms | 21 | 6,700 | 10 | 310 (220 to 440) | 0.5 (0.35 to 0.7) |" in lines
    assert "| query after a kill, ms | 26 | 6,400 | – | 250 | – |" in lines
    assert "| memory, RSS, MiB | 33.9 | 14.3 | 24.9 | 0.42 | 0.73 |" in lines
    assert "| GIL holds with a false leave, of 3 | 0 | 3 | 0 | – | – |" in lines
    starts = "212 (151 to 304) | 378 (378 to 378) | 1,200 (1,200 to 1,200)"
    assert f"| `exec` | the last callback | {starts} |" in lines


def test_missed_changes_are_shown():
    runs = [{key: by_system([0.01], [serf], [inf]) for key in ("kill", "exec")} for serf in (0.02, 0.03, inf)]
    text = markdown_of(runs)
    assert "| killed process, ms | 10 | 30 | missed | 3 (missed in a run) | – |" in text
    assert "| 10 (10 to 10) | 30 (20 to missed) | missed |" in text


def test_incomplete_comparison_is_refused():
    output = output_of([{"kill": by_system([1.0], [1.0], [1.0])}], {"lost machines": "needs root"})
    with pytest.raises(click.ClickException, match=r"skipped lost machines \(needs root\)"):
        tables(json.loads(output))


@pytest.mark.parametrize("name", SAMPLE_COUNTS)
def test_published_command_replaces_the_figures_of_its_own_tables(name, tmp_path, monkeypatch):
    def run_benchmark(module, *arguments, is_captured):
        assert module == "sims.peers"
        options = command.main.make_context(module, list(arguments)).params
        assert options["as_json"]
        assert not options["markdown"]
        assert options["round_trip"] == (0.08 if name == "peers-80ms" else 0)
        run = {
            key: by_system(count * [1.0], count * [2.0], count * [4.0])
            for key, count in SAMPLE_COUNTS[name].items()
        }
        return output_of(options["runs"] * [run])

    def rows(page):
        return [
            (table["name"], row.split(" | "))
            for table in MARKED_TABLE.finditer(page)
            for row in table["table"].splitlines()[2:]
        ]

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(figures, "_run", run_benchmark)
    OTHER_LIBRARIES.parent.mkdir(parents=True)
    shutil.copy(ROOT / OTHER_LIBRARIES, OTHER_LIBRARIES)
    old = OTHER_LIBRARIES.read_text("utf-8")
    assert CliRunner().invoke(figures.main, [name], catch_exceptions=False).exit_code == 0
    new = OTHER_LIBRARIES.read_text("utf-8")

    assert MARKED_TABLE.sub("", new) == MARKED_TABLE.sub("", old)
    changed = set()
    for (marker, old_cells), (_, new_cells) in zip(rows(old), rows(new), strict=True):
        assert new_cells[0] == old_cells[0]
        if new_cells != old_cells:
            changed.add(marker)
    assert changed == {name}
    assert "| join, ms | 1,000 | 2,000 | 4,000 | 2 | 4 |" in new
