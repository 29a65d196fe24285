"""Smoke tests for the simulator benchmark."""

from __future__ import annotations

from click.testing import CliRunner

from sims import speed


def test_command_prints_all_metrics() -> None:
    result = CliRunner().invoke(speed.main, ["--large", "9", "--nodes", "4", "--seconds", "2"])
    assert result.exit_code == 0, result.output
    assert "startup of 9 nodes" in result.output
    assert "4 idle nodes" in result.output


def test_engine_time_fraction_is_between_zero_and_one() -> None:
    assert 0 < speed.engine_share(speed.start(6), 5.0) < 1
