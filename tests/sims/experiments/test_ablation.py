"""Tests of the ablation experiment: a mechanism is really disabled, or the run fails."""

from dataclasses import replace
from pathlib import Path
from statistics import median

import pytest
from click.testing import CliRunner

from gossipgroups.protocol import node
from gossipgroups.protocol.convergence.tracker import ConvergenceTracker
from gossipgroups.protocol.swim.closed_port_hosts import ClosedPortHosts
from gossipgroups.protocol.swim.live import LiveSet
from sims.experiments import __main__ as run_several
from sims.experiments.ablation import EXPERIMENT, Case, cases, run, tables
from sims.experiments.ablation.mechanisms import MECHANISMS
from sims.experiments.ablation.stubs import replaced, returning
from sims.experiments.experiment import PLOT, ROWS, RUN, Scale, read_rows

pytestmark = pytest.mark.usefixtures("untraced")

TARGET = "protocol.swim.closed_port_hosts.ClosedPortHosts.may_withhold"


@pytest.mark.parametrize(
    "target",
    [
        TARGET.replace("closed_port_hosts", "renamed"),
        TARGET.replace("ClosedPortHosts", "Renamed"),
        TARGET.replace("may_withhold", "renamed"),
        TARGET.replace("may_withhold", "_ports"),
    ],
)
def test_renamed_target_fails_before_any_run(target: str, monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setitem(MECHANISMS, "roll-call", replace(MECHANISMS["roll-call"], target=target))
    result = CliRunner().invoke(EXPERIMENT.command(), [f"--out={tmp_path}"])
    assert isinstance(result.exception, LookupError)
    assert f"cannot disable {target}" in str(result.exception)
    assert not list(tmp_path.iterdir())


def test_stub_can_wrap_the_original() -> None:
    with replaced(TARGET, lambda original, *arguments: not original(*arguments)):
        assert ClosedPortHosts().may_withhold("10.0.0.1", 0.0)


def test_stub_of_a_property_is_a_property() -> None:
    with replaced("protocol.swim.live.LiveSet.healthy", returning(7)):
        assert LiveSet().healthy == 7


def test_stub_is_removed_after_an_error() -> None:
    with pytest.raises(ValueError, match="True"), replaced(TARGET, returning(True)):
        raise ValueError(ClosedPortHosts().may_withhold("10.0.0.1", 0.0))
    assert not ClosedPortHosts().may_withhold("10.0.0.1", 0.0)


def test_stub_that_is_never_called_fails_the_run(monkeypatch) -> None:
    monkeypatch.setitem(MECHANISMS, "idle", replace(MECHANISMS["roll-call"], scenario=lambda *_: 0.0))
    with pytest.raises(LookupError, match="never calls it"):
        run(Case("idle", 2, 0))


@pytest.mark.parametrize(("names", "exit_code"), [(["ablation"], 1), ([], 0)])
def test_compiled_protocol_is_refused_or_skipped(names, exit_code, monkeypatch, tmp_path: Path) -> None:
    monkeypatch.setattr(node, "__file__", "node.cpython-311-x86_64-linux-gnu.so")
    monkeypatch.setattr(run_several, "NAMES", ["ablation"])
    result = CliRunner().invoke(run_several.main, [*names, f"--out={tmp_path}"])
    assert result.exit_code == exit_code
    assert "cannot disable mechanisms in the compiled protocol" in result.output
    assert not list(tmp_path.iterdir())


@pytest.mark.long
def test_command_measures_the_gain_of_one_mechanism(tmp_path: Path) -> None:
    arguments = ["--mechanism=awaited-probes", "--repetitions=2", "--jobs=1", f"--out={tmp_path}"]
    result = CliRunner().invoke(EXPERIMENT.command(), arguments)
    assert result.exit_code == 0, result.output
    folder = tmp_path / "ablation"
    rows = read_rows(folder / ROWS)
    assert [row["mechanism"] for row in rows] == ["awaited-probes"] * 2
    assert sum(row["with"] for row in rows) < sum(row["without"] for row in rows)
    assert "--mechanism awaited-probes" in (folder / RUN).read_text("utf-8")
    assert "awaited-probes" in (folder / PLOT).read_text("utf-8")


def median_costs(name: str) -> tuple[float, float]:
    """Return the medians that the table shows for a mechanism: with it and without it."""
    scale = Scale(quick=False, seed=0, options={"mechanism": [name]})
    rows = [row for case in cases(scale) for row in run(case)]
    return median(row["with"] for row in rows), median(row["without"] for row in rows)


def test_row_of_detours_shows_false_deaths() -> None:
    enabled, disabled = median_costs("detours")
    assert enabled < disabled


def test_row_of_held_initial_acks_shows_slower_joins(monkeypatch) -> None:
    enabled, disabled = median_costs("held-initial-acks")
    assert 0 < enabled < disabled
    # The skipped stamp saves most of the same polls, and so hides the size of the effect.
    monkeypatch.setattr(ConvergenceTracker, "_skip_stamp_of_live_change", lambda self, progress: None)
    enabled, disabled = median_costs("held-initial-acks")
    assert disabled > 1.75 * enabled


def test_table_counts_gains_and_losses() -> None:
    labels = {"mechanism": "m", "situation": "s", "nodes": 4, "cost": "c"}
    pairs = [(1, 9), (2, 7), (3, 3), (6, 5), (4, 8)]
    (table,) = tables([{**labels, "with": enabled, "without": disabled} for enabled, disabled in pairs])
    assert table.rows == (("m", "s", 4, "c", 3, 7, 6, 9, 5, 3, 1),)
