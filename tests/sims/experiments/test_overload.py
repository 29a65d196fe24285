"""Tests for the overload experiment's CPU model, recovery criteria and scenarios."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from gossipgroups.config import Config
from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Cost, Process, Simulation, Watcher, address_of
from sims.experiments.overload import EXPERIMENT
from sims.experiments.overload.machines import CrowdedSimulation, Machine
from sims.experiments.overload.quiet import HOLD, Second, first_quiet, quiet_since
from sims.experiments.overload.run import COST, IDLE_NEED, Case, quiet_bound, run, trust_bound
from sims.measures.rows import number, numbers
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

CALM = Second(0.0, 20, 0, 0, 0, 0.0, 0, 0, settled=True)
IDLE = 20.0


class Turns(Watcher):
    """Records the time of each process's turns."""

    def __init__(self) -> None:
        self.at: list[tuple[float, int]] = []

    def began(self, simulation: Simulation) -> None:
        self.simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.at.append((self.simulation.now, process.number))


def test_machine_schedules_its_cores_in_fifo_order() -> None:
    turns = Turns()
    simulation = CrowdedSimulation(1, Config.lan(), cost=Cost(turn=0.1), watchers=[turns])
    machine = Machine(processors=2, speed=0.5)
    for index in range(5):
        simulation.place(simulation.start(address_of(index)), machine)
    turns.at.clear()
    simulation.advance(0.5)
    # Each turn occupies a core for 0.1 / 0.5 s, so two begin every 0.2 s.
    assert [(round(at, 6), number) for at, number in turns.at] == [
        (0.0, 1), (0.0, 2), (0.2, 3), (0.2, 4), (0.4, 5),
    ]  # fmt: skip


def test_speed_change_runs_waiting_processes_immediately() -> None:
    turns = Turns()
    simulation = CrowdedSimulation(1, Config.lan(), cost=Cost(turn=0.1), watchers=[turns])
    machine = Machine(processors=1, speed=0.001)
    for index in range(3):
        simulation.place(simulation.start(address_of(index)), machine)
    simulation.advance(1.0)
    turns.at.clear()
    simulation.set_speed(machine, 1.0)
    simulation.advance(0.15)
    assert [(round(at, 6), number) for at, number in turns.at] == [(1.0, 2), (1.1, 3)]


def test_idle_cost_model_matches_the_benchmark() -> None:
    # docs/results/scale.md: 0.74 ms of CPU time per node per second.
    assert 0.00065 <= IDLE_NEED <= 0.0008
    assert COST.turn > COST.received


def test_recovery_requires_consecutive_quiet_seconds() -> None:
    loud = replace(CALM, sent=25)
    assert first_quiet([CALM] * (HOLD - 1), IDLE) is None
    assert first_quiet([loud] + [CALM] * HOLD, IDLE) == 1
    assert first_quiet([CALM] * (HOLD - 1) + [loud] + [CALM] * HOLD, IDLE) == HOLD
    assert quiet_since([CALM] * HOLD + [loud], IDLE) is None
    assert quiet_since([loud] + [CALM] * HOLD, IDLE) == 1


@pytest.mark.parametrize(
    "unrest",
    [{"sent": 25}, {"suspicions": 1}, {"deaths": 1}, {"refutations": 1}, {"blind": 1}, {"settled": False}],
)
def test_any_disturbance_violates_the_recovery_criteria(unrest: dict[str, Any]) -> None:
    assert CALM.is_quiet(IDLE)
    assert not replace(CALM, **unrest).is_quiet(IDLE)


@pytest.mark.parametrize("has_grace", [False, True])
def test_cpu_starved_nodes_die_only_without_grace_and_recover_within_bound(has_grace, monkeypatch) -> None:
    config = Config.lan() if has_grace else Config.lan().but(busy_timeout=0)
    monkeypatch.setattr(Config, "lan", lambda: config)
    case = Case("run", 16, "own", 1 / 10, "quarter", lasting=20.0, limit=120.0, seed=3)
    rows = run(case)
    print(case)
    assert (sum(numbers(rows, "deaths")) == 0) == has_grace
    assert sum(numbers(rows, "refutations")) > 0
    assert number(rows[0], "quiet_s") <= quiet_bound(Config.lan(), 16)
    assert number(rows[0], "trusted_s") <= trust_bound(Config.lan(), 16)
    assert rows[-1]["blind"] == 0


@pytest.mark.parametrize("machines", ["own", "shared"])
def test_fully_starved_cluster_backs_off_and_recovers_without_deaths(machines: str) -> None:
    case = Case("run", 16, machines, 1 / 10, "all", lasting=20.0, limit=120.0, seed=3)
    rows = run(case)
    print(case)
    starved = [row for row in rows if number(row, "at_s") <= 0]
    assert max(numbers(starved, "awareness")) > 1, "the starvation did not raise health scores"
    assert max(numbers(starved[1:], "datagrams")) < number(rows[0], "idle") / 2
    assert sum(numbers(rows, "deaths")) == 0
    assert number(rows[0], "quiet_s") <= quiet_bound(Config.lan(), 16)


def test_cluster_started_under_starvation_converges() -> None:
    case = Case("start", 16, "shared", 1 / 30, "all", lasting=10.0, limit=120.0, seed=3)
    rows = run(case)
    print(case)
    assert any(row["blind"] for row in rows), "the cluster converged before the overload ended"
    assert number(rows[0], "quiet_s") <= quiet_bound(Config.lan(), 16)
    assert run(case) == rows
    tables = EXPERIMENT.tables(rows)
    assert tables[0].rows[0][:6] == ("start", 16, "shared", "all", "1/30", "1 of 1")
    checked_plot(EXPERIMENT, rows)
