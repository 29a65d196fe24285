"""In no row of the grid are the rules clearly worse than the best reference, but for the known shortfalls."""

import pytest

from gossipgroups.calling.rules.health import Health
from tests.calling.rules.grid.figures import judge, without_known
from tests.calling.rules.grid.rows import HELD_OUT, TUNING

pytestmark = pytest.mark.long

CI_STEP = 9
"""One more than the kinds of traffic, so that CI has nearly every situation, each with another kind."""


def cases(label, rows):
    return [
        pytest.param(row, id=f"{label} {row}", marks=() if number % CI_STEP == 0 else pytest.mark.extended)
        for number, row in enumerate(rows)
    ]


@pytest.mark.parametrize("row", cases("tuning", TUNING) + cases("held-out", HELD_OUT))
def test_rules_are_not_clearly_worse_than_a_reference(row):
    _, _, shortfalls = judge(row, seed="1")
    assert without_known(shortfalls, row) == []


def test_grid_finds_rules_that_avoid_nobody(monkeypatch):
    monkeypatch.setattr(Health, "is_avoided", lambda self, now, calls_elsewhere: False)
    row = next(row for row in TUNING if str(row) == "503 busy")
    _, _, shortfalls = judge(row, seed="1", seed_counts=(1, 12))
    assert "failed" in shortfalls
