"""Simulated faults have the same observable effects as signals to real processes.

Each program runs twice: under `Stop`, `Crash` or `Busy`, and as a process that receives SIGINT or SIGTERM,
SIGKILL or SIGSTOP. The test compares its side effects, and the events that a peer receives.
"""

import os
import signal
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from gossipgroups import get_coordinator
from gossipgroups.testing import Busy, Crash, Resume, Schedule, Step, Stop, Wait
from tests.support.process import spawned
from tests.support.waiting import LIMIT, address_of, free_port, wait_until
from tests.testing.programs import GROUP, LIBRARIES, Asyncio, blocking_member, member

pytestmark = [pytest.mark.long, pytest.mark.skipif(sys.platform == "win32", reason="needs POSIX signals")]


@dataclass
class Outcome:
    events: list[str] = field(default_factory=list)
    """The joins and leave reasons that the peer received."""
    effects: list[str] = field(default_factory=list)
    """The program's records, except for its periodic ticks."""
    worked_while_paused: bool | None = None
    worked_after_resume: bool | None = None

    def watch(self, coordinator):
        coordinator.watch_join_group(GROUP, lambda event: self.events.append("joined"))
        coordinator.watch_leave_group(GROUP, lambda event: self.events.append(event.reason))


@dataclass(frozen=True, repr=False)
class Do(Step):
    function: object

    def take(self, cluster):
        self.function()


def without_ticks(records):
    return [record for record in records if record != "tick"]


def simulate(backend, name, fault):
    outcome, records, sizes = Outcome(), [], []

    async def async_program(host):
        library = LIBRARIES[backend]
        if host == "peer":
            async with library.coordinator(host, "0.0.0.0:7946", "peer:7946") as coordinator:
                await coordinator.create_group(GROUP)
                outcome.watch(coordinator)
                await library.Event().wait()
        await library.sleep(1)
        await member(backend, name, "0.0.0.0:7946", "peer:7946", records.append)

    def blocking_program(host):
        if host == "peer":
            with Asyncio.coordinator(host, "0.0.0.0:7946", "peer:7946") as coordinator:
                coordinator.create_group(GROUP).get()
                outcome.watch(coordinator)
                signal.pause()
        time.sleep(1)
        blocking_member(name, "0.0.0.0:7946", "peer:7946", records.append)

    program = blocking_program if backend == "threads" else async_program
    steps = [fault("subject")]
    if fault is Busy:
        measure = Do(lambda: sizes.append(len(records)))
        steps += [measure, Wait(10), measure, Resume("subject"), Wait(10), measure, Stop("subject")]
    Schedule(("peer", "subject"), tuple(steps)).play(
        program, backend=backend, within=10, ready=lambda up: "ready" in records
    )
    if fault is Busy:
        outcome.worked_while_paused, outcome.worked_after_resume = sizes[1] > sizes[0], sizes[2] > sizes[1]
    outcome.effects = without_ticks(records)
    return outcome


def run_for_real(backend, name, fault, log):
    outcome = Outcome()

    def records():
        return log.read_text().splitlines()

    def expect_events(count):
        wait_until(lambda: len(outcome.events) >= count, lambda: (outcome, records()))

    log.touch()
    with get_coordinator(f"gossip://127.0.0.1:{(port := free_port())}?bind=127.0.0.1:{port}", "peer") as peer:
        peer.create_group(GROUP).get(LIMIT)
        outcome.watch(peer)
        command = [sys.executable, "-m", "tests.testing.programs", backend, name, str(address_of(peer)), log]
        with spawned(*command, cwd=Path(__file__).parents[2]) as process:
            wait_until(lambda: "ready" in records(), records)
            expect_events(1)
            if fault is Busy:
                process.send_signal(signal.SIGSTOP)
                os.waitpid(process.pid, os.WUNTRACED)
                before = len(records())
                expect_events(2)
                during = len(records())
                process.send_signal(signal.SIGCONT)
                expect_events(3)
                if name == "busy":
                    wait_until(lambda: len(records()) > during, records)
                outcome.worked_while_paused = during > before
                outcome.worked_after_resume = len(records()) > during
            count = len(outcome.events)
            stop = signal.SIGTERM if name == "handler" else signal.SIGINT
            process.send_signal(signal.SIGKILL if fault is Crash else stop)
            assert process.wait(LIMIT) == (-signal.SIGKILL if fault is Crash else 0)
            expect_events(count + 1)
    outcome.effects = without_ticks(records())
    return outcome


CASES = [
    ("idle", Stop, ["joined", "left"]),
    ("busy", Stop, ["joined", "left"]),
    ("busy", Crash, ["joined", "failed"]),
    ("busy", Busy, ["joined", "failed", "joined", "left"]),
]


@pytest.mark.parametrize(
    ("backend", "name", "fault", "events"),
    [
        *((backend, *case) for backend in (*LIBRARIES, "threads") for case in CASES),
        ("asyncio", "handler", Stop, ["joined", "left"]),
        ("threads", "handler", Stop, ["joined", "left"]),
        ("threads", "handler", Crash, ["joined", "failed"]),
    ],
)
def test_simulated_fault_matches_real_signal(backend, name, fault, events, tmp_path):
    real = run_for_real(backend, name, fault, tmp_path / "records")
    assert real.events == events
    assert simulate(backend, name, fault) == real
