"""Concurrent asks of one node, beside one ask. Time is virtual, so the machine's load does not matter."""

from collections.abc import Iterator
from typing import NamedTuple

import trio
import trio.testing

from gossipgroups import open_coordinator
from gossipgroups.testing import Constant, Line, SimulatedNetwork
from sims.interfaces.rows import VIRTUAL, Row
from sims.interfaces.timing import Extent

BIND = "0.0.0.0:7946"
SINGLE_ASKS = 5
"""These precede the burst, so that the round trip is known. The last is the baseline."""
TIMEOUT = 120


class Case(NamedTuple):
    """The conditions of a burst. Each request has the value, and each reply is empty."""

    round_trip: float
    handler_seconds: float
    value_bytes: int


CASES = {
    "80 ms away, values of 32 bytes": Case(0.08, 0, 32),
    "80 ms away, values of 1,000 bytes": Case(0.08, 0, 1000),
    "on a LAN, handlers of 20 ms": Case(0.0005, 0.02, 32),
}


async def _serve(case: Case, asks: int, task_status: trio.TaskStatus[None]) -> None:
    async def handle(sender: object, value: object) -> None:
        await trio.sleep(case.handler_seconds)

    async with open_coordinator("server", bind=BIND, seeds=()) as coordinator:
        coordinator.answer("pacing", "work", handle, concurrency=asks)
        await coordinator.join_group("pacing", create=True)
        task_status.started()
        await trio.sleep_forever()


async def _time_asks(case: Case, asks: int) -> tuple[float, float, int]:
    """Return the seconds of the burst, those of a single ask, and the number of asks that failed."""
    failures = 0

    async def ask() -> None:
        nonlocal failures
        if not (await coordinator.ask("pacing", "work", bytes(case.value_bytes), timeout=TIMEOUT)).values:
            failures += 1

    async def time_burst(count: int) -> float:
        started_at = trio.current_time()
        async with trio.open_nursery() as nursery:
            for _ in range(count):
                nursery.start_soon(ask)
        return trio.current_time() - started_at

    async with open_coordinator("asker", bind=BIND, seeds="server") as coordinator:
        singles = [await time_burst(1) for _ in range(SINGLE_ASKS)]
        return await time_burst(asks), singles[-1], failures


async def _play(case: Case, asks: int, seed: int) -> tuple[float, float, int]:
    line = Line(latency=Constant(case.round_trip / 2))
    with SimulatedNetwork(seed=seed, hosts=["server", "asker"], line=line) as network:
        async with trio.open_nursery() as nursery:
            await nursery.start(network.run, "server", _serve, case, asks)
            result = await network.run("asker", _time_asks, case, asks)
            nursery.cancel_scope.cancel()
    assert result is not None
    return result


def measure(extent: Extent) -> Iterator[Row]:
    """A failed ask can end early, and so flatter the ratio. Its row therefore says so."""
    asks = extent.choose(16, 50, 200)
    for conditions, case in CASES.items():
        results = [
            trio.run(_play, case, asks, seed, clock=trio.testing.MockClock(autojump_threshold=0))
            for seed in range(extent.rounds)
        ]
        bursts, singles, failures = zip(*results, strict=True)
        warning = f" (up to {max(failures)} failed)" if any(failures) else ""
        yield Row(f"{asks} asks, {conditions}{warning}", VIRTUAL, list(bursts), "one ask", list(singles))
