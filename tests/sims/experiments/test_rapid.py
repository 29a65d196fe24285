"""Tests of the Rapid experiment, scaled down to twelve nodes with two faulty ones."""

from functools import cache

import pytest

from gossipgroups.config import Config
from gossipgroups.testing.medium import HEADER_BYTES, Line
from sims.engine import Simulation, address_of
from sims.experiments.experiment import Row, Scale
from sims.experiments.rapid import EXPERIMENT, MOST_NODES
from sims.experiments.rapid.scenarios import FAULTS, SPREADS, Case, run
from sims.measures.membership import Membership
from sims.measures.traffic import Traffic
from tests.sims.experiments.plots import checked_plot

pytestmark = pytest.mark.usefixtures("untraced")

SMALL = {
    "machines crash": 30.0,
    "processes crash": 5.0,
    "ingress flips": 40.0,
    "egress loss": 5.0,
    "ingress loss": 5.0,
}


@cache
def rows_of(scenario: str) -> list[Row]:
    return run(Case(scenario, nodes=12, seed=3, watched=SMALL.get(scenario, 0.0), faulty=2))


def figure(scenario: str, name: str) -> float:
    values = [row["value"] for row in rows_of(scenario) if row["figure"] == name and row["at"] is None]
    assert len(values) == 1, (scenario, name, values)
    assert isinstance(values[0], int | float), (scenario, name, values)
    return values[0]


def test_simultaneous_start_converges_in_few_views() -> None:
    assert 0 < figure("start", "all see all, s") <= figure("start", "all settled, s") < 5
    assert 1 < figure("start", "settled views") <= 10
    assert figure("start", "removals") == 0


def test_staggered_start_produces_more_views_than_simultaneous_start() -> None:
    assert figure("start over 10 s", "settled views") > figure("start", "settled views")


def test_crash_is_detected_everywhere_without_false_removals() -> None:
    assert figure("machines crash", "all ten known to all, s") >= figure("machines crash", "first removal, s")
    assert figure("machines crash", "removals of each faulty") == 1
    assert figure("machines crash", "held live at the end") == 0
    assert figure("machines crash", "false removals") == 0
    assert figure("machines crash", "settled views") >= 2


def test_closed_port_speeds_up_detection() -> None:
    assert figure("processes crash", "all ten known to all, s") < 1.3
    assert figure("machines crash", "first removal, s") > 1.3


def test_node_with_blocked_ingress_is_removed_and_rejoins() -> None:
    assert figure("ingress flips", "removals of each faulty") >= 0.5
    assert figure("ingress flips", "held live at the end") == 1
    assert figure("ingress flips", "false removals") == 0


@pytest.mark.parametrize("scenario", ["egress loss", "ingress loss"])
def test_lossy_nodes_cause_no_false_removals(scenario: str) -> None:
    assert figure(scenario, "false removals") == 0
    assert figure(scenario, "sent mean, KB/s") > figure("machines crash", "sent mean, KB/s")


def test_tables_and_plot() -> None:
    rows = [row for scenario in (*SPREADS, *FAULTS) for row in rows_of(scenario)]
    start, faults, rates = EXPERIMENT.tables(rows)
    assert [row[0] for row in start.rows] == ["memberlist", "Rapid", *SPREADS]
    assert [row[0] for row in faults.rows] == list(FAULTS)
    assert len(rates.rows) == 3 + len(SPREADS) + len(FAULTS)
    drawing = checked_plot(EXPERIMENT, rows)
    assert [axes.get_title() for axes in drawing.axes if axes.axison] == [*SPREADS, *FAULTS]


def test_cases_cover_every_scenario() -> None:
    for quick in (True, False):
        assert {case.scenario for case in EXPERIMENT.cases(Scale(quick, 0))} == {*SPREADS, *FAULTS}
    assert max(case.nodes for case in EXPERIMENT.cases(Scale(False, 0))) == MOST_NODES


def test_run_is_deterministic() -> None:
    case = Case("processes crash", nodes=8, seed=5, watched=3.0, faulty=1)
    assert run(case) == run(case)


def test_traffic_matches_node_counters() -> None:
    traffic = Traffic()
    simulation = Simulation(2, Config.lan(), line=Line(loss=0.2), watchers=[traffic])
    processes = [
        simulation.start(address_of(index), seeds=[address_of(0)] if index else []) for index in (0, 1, 2)
    ]
    simulation.advance(6.0)
    simulation.medium.line = Line(loss=1.0)
    simulation.advance(2.0)
    received, sent = traffic.rates(0, 8)
    for rate, count, size in ((received, "received", "received_bytes"), (sent, "sent", "sent_bytes")):
        total = sum(getattr(process.node.stats, size) for process in processes)
        headers = HEADER_BYTES * sum(getattr(process.node.stats, count) for process in processes)
        assert rate.mean * 1000 * 8 * len(processes) == pytest.approx(total + headers)
        assert rate.mean <= rate.highest
    assert received.mean < sent.mean
    without_one = traffic.rates(0, 8, {processes[0].address})
    assert without_one != (received, sent)


def test_live_set_reported_at_the_deadline_is_not_converged() -> None:
    """Three mutually isolated nodes cannot confirm that they share a view."""
    membership = Membership(1)
    config = Config.lan().but(convergence_deadline=0.3)
    simulation = Simulation(4, config, watchers=[membership])
    first = simulation.start(address_of(0))
    second = simulation.start(address_of(1), seeds=[address_of(0)])
    simulation.advance(3.0)
    membership.restart()
    assert membership.settled() == 1
    late = simulation.start(address_of(2), seeds=[address_of(0)])
    simulation.advance_until(lambda: len(first.node.state.live) == 3, within=1.0, every=0.0001)
    simulation.medium.partition([late.host], [second.host], [first.host])
    simulation.lose_in_flight(100)
    simulation.advance(0.4)  # too soon for convergence to skip a suspect
    sight = membership.sights[first.address]
    assert (sight.size, sight.unconverged, len(sight.settled)) == (3, 1, 1)
    assert membership.settled() == 1
