"""Coordinators that are opened together begin together, and none waits for long."""

from __future__ import annotations

import threading

import pytest
import trio
from trio.testing import MockClock

from gossipgroups.transport.reactor import thread
from gossipgroups.transport.reactor.thread import LONGEST, LONGEST_QUIET, QUIET, StartGate


async def _pass(gaps: list[float]) -> list[tuple[float, float]]:
    """Let a task arrive after each gap. Returns when each has arrived, and when it has gone on."""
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


async def test_one_alone_waits_for_a_moment(autojump_clock: MockClock) -> None:
    assert [begun - arrived for arrived, begun in await _pass([0, 1])] == pytest.approx([QUIET, QUIET])


async def test_many_begin_together_even_if_the_program_pauses_between_them(autojump_clock: MockClock) -> None:
    many = [QUIET / 4] * 200
    times = await _pass([*many, LONGEST_QUIET / 2, *many])
    (begun,) = {begun for _, begun in times}
    assert begun - max(arrived for arrived, _ in times) <= 2 * LONGEST_QUIET


async def test_an_endless_stream_holds_nobody_back_for_ever(autojump_clock: MockClock) -> None:
    times = await _pass([QUIET / 2] * round(5 * LONGEST / QUIET))
    assert max(begun - arrived for arrived, begun in times) == pytest.approx(LONGEST)


def test_the_gossip_thread_begins_a_coordinator_only_behind_the_gate(monkeypatch: pytest.MonkeyPatch) -> None:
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
