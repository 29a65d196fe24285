"""Small-scale tests of the detection experiment."""

from dataclasses import replace

from gossipgroups.config import PRESETS
from sims.engine import Simulation
from sims.experiments import detection
from sims.experiments.detection import EXPERIMENT, LATENCIES, Case, run
from sims.experiments.experiment import Scale
from sims.measures.accused import Accused
from sims.measures.cluster import make_whole, start_nodes
from sims.measures.rows import number, numbers
from tests.sims.experiments.plots import checked_plot

TINY = Case("lan", 8, "process", 0.0, 0, crashes=2, seed=4)


def test_closed_port_is_detected_faster_than_a_silent_machine() -> None:
    refused, silent = run(TINY), run(replace(TINY, crash="machine"))
    assert max(numbers(refused, "last_s")) < 1.5
    assert min(numbers(silent, "last_s")) > 1.5
    assert max(numbers(silent, "last_s")) < 4
    for row in (*refused, *silent):
        assert number(row, "first_s") <= number(row, "last_s")
        assert (row["missed"], row["false_healthy"], row["false_stalled"]) == (0, 0, 0)
    rows = [*refused, *silent]
    assert [line[:4] for line in EXPERIMENT.tables(rows)[0].rows] == [
        ("lan", 8, "process, port refused", 2),
        ("lan", 8, "machine, silence", 2),
    ]
    checked_plot(EXPERIMENT, rows)


def test_only_stalled_members_are_falsely_declared_dead() -> None:
    rows = run(replace(TINY, stalled=2, seed=5))
    print(rows)
    assert sum(numbers(rows, "false_stalled")) > 0, "no stall was noticed"
    assert sum(numbers(rows, "false_healthy")) == 0
    assert sum(numbers(rows, "missed")) == 0


def test_replacement_that_has_not_joined_is_not_crashed(monkeypatch) -> None:
    def join_only_the_first_nodes(simulation, processes, group):
        if len(processes) > 1:
            join_all(simulation, processes, group)

    join_all = detection.join_all
    monkeypatch.setattr(detection, "join_all", join_only_the_first_nodes)
    rows = run(replace(TINY, nodes=5, crashes=4))
    assert len(numbers(rows, "last_s")) == 4


def test_run_is_deterministic() -> None:
    lossy = replace(TINY, loss=0.25, crashes=1)
    assert run(lossy) == run(lossy)


def test_cases_cover_every_preset_and_condition() -> None:
    cases = EXPERIMENT.cases(Scale(quick=False, seed=0))
    assert set(LATENCIES) == set(PRESETS) == {case.preset for case in cases}
    assert len(set(cases)) == len(cases)
    assert {(case.loss, case.stalled) for case in cases if case.preset == "wan"} == {
        (case.loss, case.stalled) for case in cases if case.preset == "lan"
    }


def test_chosen_size_replaces_the_others() -> None:
    cases = EXPERIMENT.cases(Scale(quick=False, seed=0, options={"nodes": 1000}))
    assert {(case.preset, case.nodes, case.stalled) for case in cases} == {("lan", 1000, 0)}
    assert {case.loss for case in cases} == {0.0, 0.05, 0.25}
    assert {case.crash for case in cases} == detection.CRASH_KINDS.keys()


def test_accusations_count_once_and_only_for_running_nodes() -> None:
    accused = Accused()
    simulation = Simulation(1, watchers=[accused])
    processes = start_nodes(simulation, 6)
    make_whole(simulation)
    simulation.pause(processes[1])
    simulation.advance(20.0)
    assert list(accused.suspected.values()) == list(accused.dead.values()) == [processes[1]]
    accused.restart()
    simulation.resume(processes[1])
    simulation.crash(processes[2], silent=True)
    simulation.advance(20.0)
    assert len(processes[0].node.state.live) == 5, "the crash was not detected"
    assert processes[2] not in (*accused.suspected.values(), *accused.dead.values())
