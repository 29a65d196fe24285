"""A silent suspect is pinged just before its suspicion expires."""

import pytest

from gossipgroups.protocol.receiving.updater import StateUpdater
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.detector import LAST_CALL_BURST, LAST_CALL_RATE
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.swim.prober import Prober
from sims.experiments.ablation.scenarios import heal_before_expiry
from tests.support.nodes import Wire, a_node


@pytest.fixture
def calls(monkeypatch):
    """The prober and the time of each last call."""
    calls, start = [], Prober.start

    def record(prober, register, purpose, now):
        if purpose is Purpose.LAST_CALL:
            calls.append((prober, now))
        start(prober, register, purpose, now)

    monkeypatch.setattr(Prober, "start", record)
    return calls


@pytest.mark.long
def test_no_node_dies_after_the_network_has_healed():
    assert [heal_before_expiry(3, seed) for seed in range(6)] == [0] * 6


@pytest.mark.parametrize(("is_port_closed", "expected"), [(False, 2), (True, 0)])
def test_only_a_silent_suspect_gets_last_calls(calls, is_port_closed, expected):
    wire = Wire(5)
    wire.run(2)
    wire.closed_ports_answer = is_port_closed
    wire.crash(wire.nodes[-1])
    assert wire.run_until(wire.agree, 10)
    assert max(sum(prober is node._prober for prober, _ in calls) for node in wire.nodes) == expected


def test_ack_postpones_the_death_of_a_suspect_whose_refutation_is_late(calls, monkeypatch):
    wire = Wire(2)
    wire.run(2)
    node, suspect = wire.nodes
    wire.cut = lambda *_: not calls
    merge = StateUpdater.merge
    monkeypatch.setattr(
        StateUpdater,
        "merge",
        lambda own, *given, **options: own is node._updater and merge(own, *given, **options),
    )
    assert wire.run_until(lambda: calls, 10)
    wire.run(5)
    assert suspect.node_id in node.state.live.suspects


def test_last_calls_are_limited_among_500_suspects(calls):
    wire = Wire(1)
    (node,) = wire.nodes
    for number in range(1, 501):
        node._merge(a_node(number, 0, Status.SUSPECT), wire.now)
    wire.turn(node)
    assert wire.run_until(lambda: len(node.state.live) == 1, 60)
    assert LAST_CALL_BURST <= len(calls) <= LAST_CALL_BURST + LAST_CALL_RATE * (calls[-1][1] - calls[0][1])
