"""The schedules and scenarios in the two simulation pages load, run and converge, with the output shown."""

import tomllib
from dataclasses import replace
from math import inf

import pytest

from gossipgroups.cli.simulate.document import KEYS, WORKLOAD_KEYS, build
from gossipgroups.cli.simulate.faults import OUTAGES
from sims.run.simulate import simulate
from sims.schedules import load, replay
from tests.support.manual import ROOT, Block, blocks_of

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


def test_scenario_has_every_setting_and_recovers() -> None:
    [block] = [block for block in blocks_of(ROOT / "docs" / "simulation.md") if block.language == "toml"]
    document = tomllib.loads(block.code)
    assert {*KEYS, *WORKLOAD_KEYS} <= set(document)
    # Shards would make this run several times slower.
    sides = simulate(replace(build(document), job=None), 1).summary[-1]
    assert (sides["affected"].nodes, sides["others"].leaves.counts.total()) == (3, 9 * 3)
    assert sides["others"].recoveries.longest < inf


def test_page_describes_every_fault() -> None:
    page = (ROOT / "docs" / "simulation.md").read_text("utf-8")
    assert [fault for fault in OUTAGES if f"| `{fault}` |" not in page] == []
