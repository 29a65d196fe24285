"""A program does the same in trio, asyncio and threads, and the same in a simulation as in a real process."""

import signal
import subprocess
import sys

import pytest

from gossipgroups import SeedsUnreachable
from gossipgroups.testing import Crash, Off, Schedule, Start, Stop, Tick, Wait
from tests.support.manual import ROOT
from tests.testing.alike import BACKENDS, READY, ROWS, Program, Row, ready_and_idle
from tests.tiers import defer

pytestmark = pytest.mark.long

REAL = [name for name, row in ROWS.items() if not row.needs_simulation]
SAMPLE = ("stop ends the job before the program", "arguments win, setting by setting")
STEPS = {None: (), signal.SIGTERM: (Stop("alpha"),), signal.SIGKILL: (Crash("alpha"),)}


@pytest.fixture
def row(name, monkeypatch):
    for variable, value in ROWS[name].variables.items():
        monkeypatch.setenv(variable, value)
    return ROWS[name]


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", ROWS)
def test_simulated_process(row, backend):
    events = []
    steps = (Tick(), *STEPS[row.signal], Wait(1))
    try:
        Schedule(("alpha",), steps).play(
            getattr(Program(row, events.append), backend), backend=backend, within=0
        )
    except (Exception, SystemExit) as error:
        # A schedule restarts a program that has reached no seed, and fails only in the end.
        events.append(
            type(error.__cause__ if isinstance(error.__cause__, SeedsUnreachable) else error).__name__
        )
    assert events == row.events


@pytest.mark.usefixtures("own_runtime_directory")
@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("name", defer(REAL, to="extended", keep=SAMPLE))
def test_real_process(name, row, backend):
    events, command = [], [sys.executable, "-m", "tests.testing.alike", name, backend]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True) as process:
        try:
            for line in process.stdout:
                events.append(line.strip())
                if events[-1] == READY:
                    process.send_signal(row.signal)
        finally:
            process.kill()
    assert events == row.events


@pytest.mark.parametrize("backend", BACKENDS)
def test_cold_start_waits_for_the_seeds_in_the_variable(backend, monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", "alpha,beta,gamma")
    events = []
    program = getattr(Program(Row([], job=ready_and_idle), events.append), backend)

    def events_after(*steps):
        events.clear()
        schedule = Schedule(("alpha", "beta", "gamma"), (Off("beta"), Off("gamma"), Wait(30), *steps))
        schedule.play(program, backend=backend, within=0)
        return events

    assert events_after() == []
    assert events_after(Start("beta"), Wait(30))[:1] == [READY]
