"""Smoke tests for the per-datagram cost benchmark."""

import pytest
from click.testing import CliRunner

from gossipgroups.protocol.keys import Key, KeyRing
from sims.cost.__main__ import main
from sims.cost.cases import CASES, cost
from sims.cost.scene import Scene

RINGS = {"clear": None, "sealed": KeyRing([Key(bytes(range(32)))])}


@pytest.mark.parametrize("ring", RINGS.values(), ids=RINGS)
def test_cases_can_be_repeated_and_interleaved(ring: KeyRing | None) -> None:
    scene = Scene(6, ring)
    for _ in range(3):
        for case in CASES.values():
            assert cost(scene, case, 2) > 0
    assert not scene.node.stats.refused
    assert not scene.node.state.live.suspects


@pytest.mark.usefixtures("untraced_test")
def test_command_prints_all_metrics() -> None:
    result = CliRunner().invoke(main, ["--nodes", "4", "--count", "2", "--runs", "1"])
    assert result.exit_code == 0, result.output
    for what in (
        *CASES,
        "ping in, ack out via sockets, burst of 8",
        "ping in, ack out via sockets, burst of 1",
    ):
        assert what in " ".join(result.output.split())
