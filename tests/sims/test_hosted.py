"""Tests for the benchmark of hosted members."""

import pytest
from click.testing import CliRunner

from sims import hosted


@pytest.mark.harness
def test_command_measures_hosted_members_on_real_processes() -> None:
    result = CliRunner().invoke(hosted.main, "--per-process 2 --members 32 --rate 100 --seconds 0.2")
    assert result.exit_code == 0, result.output
    for what in ("a coordinator each", "idle traffic", "8 members", "among 32 members", "- 100 "):
        assert what in " ".join(result.output.split())
