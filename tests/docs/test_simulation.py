"""The schedules in `docs/internals/simulation.md` load, replay and converge."""

from __future__ import annotations

import pytest

from sims.schedules import load, replay
from tests.docs.test_pages import ROOT, Block, blocks_of

SCHEDULES = [
    block for block in blocks_of(ROOT / "docs" / "internals/simulation.md") if block.language == "json"
]


@pytest.mark.parametrize("block", SCHEDULES, ids=str)
def test_schedules_replay(block: Block) -> None:
    schedule = load(block.code)
    world = replay(schedule)
    assert world.cuts == {"0 1 | 2 3 4"}, f"seed {schedule.seed}"
    assert world.tally["crash"] == 1, f"seed {schedule.seed}"
    views = [sorted(process.node.state.views["red"]) for process in world.running.values()]
    assert views == [["member-0", "member-3"]] * 4, f"seed {schedule.seed}"


def test_page_contains_a_schedule() -> None:
    assert SCHEDULES
