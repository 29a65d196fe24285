"""Coordinators that are opened together start together, after a bounded delay."""

import threading

import pytest
import trio
from trio.testing import MockClock

from gossipgroups.process import thread
from gossipgroups.process.thread import MAX_QUIET_PERIOD, MAX_START_DELAY, QUIET_PERIOD, StartGate


async def _pass(gaps: list[float]) -> list[tuple[float, float]]:
    """Send a task to the gate after each gap, and return the arrival and release times."""
    gate, times = StartGate(), []

    async def arrive() -> None:
        arrived = trio.current_time()
        await gate.wait()
        times.append((arrived, trio.current_time()))

    async with trio.open_nursery() as nursery:
        for gap in gaps:
            await trio.sleep(gap)
            nursery.start_soon(arrive)
    return times


async def test_single_task_waits_briefly(autojump_clock: MockClock) -> None:
    assert [released - arrived for arrived, released in await _pass([0, 1])] == pytest.approx(
        [QUIET_PERIOD, QUIET_PERIOD]
    )


async def test_batch_starts_together_despite_short_pause(autojump_clock: MockClock) -> None:
    many = [QUIET_PERIOD / 4] * 200
    times = await _pass([*many, MAX_QUIET_PERIOD / 2, *many])
    (released,) = {released for _, released in times}
    assert released - max(arrived for arrived, _ in times) <= 2 * MAX_QUIET_PERIOD


@pytest.mark.long
async def test_continuous_arrivals_cause_bounded_delay(autojump_clock: MockClock) -> None:
    times = await _pass([QUIET_PERIOD / 2] * round(5 * MAX_START_DELAY / QUIET_PERIOD))
    assert max(released - arrived for arrived, released in times) == pytest.approx(MAX_START_DELAY)


def test_gossip_thread_waits_at_gate_before_starting_coordinator(monkeypatch: pytest.MonkeyPatch) -> None:
    steps: list[object] = []
    has_begun = threading.Event()

    async def wait(gate: StartGate) -> None:
        steps.append("gate")

    async def run() -> None:
        steps.append("run")
        has_begun.set()

    monkeypatch.setattr(StartGate, "wait", wait)
    thread.spawn(run, steps.append)
    assert has_begun.wait(60)
    assert steps == ["gate", "run"]
