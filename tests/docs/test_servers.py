"""The parts of the guide to servers that need no real server. `tests/servers` runs the others."""

import ast
import asyncio

import pytest

from gossipgroups import GossipError, get_coordinator
from gossipgroups.testing import Schedule
from tests.support.manual import ROOT, blocks_of

LISTINGS = {block.code.partition("\n")[0]: block.code for block in blocks_of(ROOT / "docs" / "servers.md")}


def test_reading_a_group_raises_two_exceptions_until_the_worker_has_joined(monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", "seed")
    outcomes = []

    async def slow_work(coordinator):
        await asyncio.sleep(1)
        await coordinator.join_group("workers", create=True)

    async def program(host):
        if host == "seed":
            await asyncio.sleep(2)
            async with get_coordinator("gossip://seed") as seed:
                await seed.wait_stopped()
        async with get_coordinator(on_ready=slow_work) as coordinator:
            while True:
                try:
                    outcomes.append(len(await coordinator.get_members("workers")))
                except GossipError as error:
                    outcomes.append(type(error).__name__)
                await asyncio.sleep(0.5)

    Schedule(("seed", "worker")).play(program, backend="asyncio", ready=lambda up: 1 in outcomes, within=1)
    assert list(dict.fromkeys(outcomes)) == ["CoordinatorClosed", "GroupNotCreated", 1]


@pytest.mark.usefixtures("own_runtime_directory")
def test_notebook_cell_can_run_again():
    cell = compile(LISTINGS["# a notebook cell"], "cell", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    names, coordinators = {}, []
    with asyncio.Runner() as kernel:  # one loop, and a task for each cell
        for _ in range(2):
            kernel.run(eval(cell, names))  # noqa: S307 - our own manual
            coordinators.append(names["coordinator"])
        assert [coordinator.phase for coordinator in coordinators] == ["stopped", "running"]
        assert coordinators[-1].get_members("agents").get() == {"notebook"}
        kernel.run(names["stack"].aclose())
    assert coordinators[-1].phase == "stopped"
