"""Short runs of the tooz partitioner benchmarks with real processes."""

from __future__ import annotations

import random
import socket
import sys
from typing import Any

import pytest
import trio

from sims.partitioner.crew import Member, open_crew, problems
from sims.partitioner.measure import churn, failover
from sims.partitioner.seed import running_seed
from sims.processes.progress import Progress

SEED = 1


async def test_survivors_take_over_from_a_killed_member() -> None:
    with running_seed() as seed:
        found = await failover(f"gossip://{seed}?preset=local", 0.05, 2, random.Random(SEED), Progress())
    assert found.problems == ()
    assert found.table.rows[0][0] == 2, "runs"


async def test_rings_converge_after_churn() -> None:
    with running_seed() as seed:
        found = await churn(f"gossip://{seed}?preset=local", 0.05, 4, random.Random(SEED), Progress())
    assert found.problems == ()
    assert "right" in found.table.rows[0]


async def test_unexpected_member_exit_is_reported(capfd: pytest.CaptureFixture[str]) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as silent_seed:
        silent_seed.bind(("127.0.0.1", 0))
        port = silent_seed.getsockname()[1]
        async with open_crew(f"gossip://127.0.0.1:{port}?join_timeout=0.2", 0.05) as crew:
            member: Member = await crew.join()
            assert await crew.agree() is not None, "an empty group should agree trivially"
            assert problems([member]) == [f"{member.name} exited with status 1"]
    assert "no answer" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("program", "found"),
    [
        ("import sys; sys.stdin.read()", []),
        (
            "import sys; sys.stdin.read(); sys.exit(3)",
            ["member-1 was asked to stop and exited with status 3"],
        ),
        ("import time; time.sleep(1000)", ["member-1 was asked to stop but did not exit within 0.2 s"]),
    ],
)
async def test_unclean_member_shutdown_is_reported(
    program: str, found: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    open_process = trio.lowlevel.open_process

    async def open_other(command: list[str], **settings: Any) -> trio.Process:
        return await open_process([sys.executable, "-c", program], **settings)

    monkeypatch.setattr(trio.lowlevel, "open_process", open_other)
    if "did not exit" in str(found):
        monkeypatch.setattr("sims.partitioner.crew.LIMIT", 0.2)
    async with open_crew("gossip://", 0.05) as crew:
        await crew.stop(await crew.join())
        await crew.gone()
        assert problems(crew.all) == found
