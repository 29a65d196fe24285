"""Tests for the measurement of majority leases."""

import pytest
from click.testing import CliRunner

from sims import leases


@pytest.mark.long
def test_short_leases_hold_on_a_wan_without_starving_another_claim():
    result = CliRunner().invoke(leases.main, ["--lease", "3", "--round-trip", "0.2", "--seconds", "10"])
    assert result.exit_code == 0, result.output
    for text in ("3 of 3 run, 0 leases lapsed", "too short: no", "a further claim converged"):
        assert text in result.output
