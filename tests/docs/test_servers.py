"""The parts of the guide to servers that need no real server. `tests/servers` runs the others."""

import ast
import asyncio
import sys
from types import SimpleNamespace

import pytest
from fastapi import HTTPException

from gossipgroups import get_coordinator
from gossipgroups.testing import Schedule
from tests.docs.test_pages import ROOT, blocks_of

LISTINGS = {block.code.partition("\n")[0]: block.code for block in blocks_of(ROOT / "docs" / "servers.md")}


def test_route_answers_503_until_the_group_exists(monkeypatch):
    monkeypatch.setitem(
        sys.modules, "reminders", SimpleNamespace(send_reminders_async=lambda: asyncio.Event().wait())
    )
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", "seed")
    service, outcomes = {}, []
    exec(LISTINGS["# service.py"], service)  # noqa: S102 - our own manual
    work = service["work"]

    async def slow_work(coordinator):
        await asyncio.sleep(1)
        await work(coordinator)

    async def program(host):
        if host == "seed":
            await asyncio.sleep(2)
            async with get_coordinator("gossip://seed?bind=0.0.0.0:7946") as seed:
                await seed.wait_stopped()
        async with service["lifespan"](service["app"]):
            while True:
                try:
                    outcomes.append(len(await service["workers"]()))
                except HTTPException as error:
                    outcomes.append((error.status_code, type(error.__cause__).__name__))
                await asyncio.sleep(0.5)

    service["work"] = slow_work
    Schedule(("seed", "worker")).play(program, backend="asyncio", ready=lambda up: 1 in outcomes, within=1)
    assert list(dict.fromkeys(outcomes)) == [(503, "CoordinatorClosed"), (503, "GroupNotCreated"), 1]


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
