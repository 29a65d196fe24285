"""A node at rest leaves out most of its turn. That must change nothing of what it sends."""

from __future__ import annotations

import pytest

from gossipgroups.protocol.node import Node
from sims.engine import Simulation, address_of, simulation
from sims.schedules import draw
from sims.schedules.schedule import replay


def _trace(seed: int) -> str:
    """What a cluster sends in a random schedule of operations and faults, as a hash."""
    return replay(draw(seed, large_share=0)).simulation.trace_hash


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize("seed", [504, *(pytest.param(each, marks=pytest.mark.long) for each in range(12))])
def test_a_short_turn_leaves_out_only_what_would_do_nothing(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A node that wakes up for nothing is told another lag then, and asks at another time.
    monkeypatch.setattr(simulation, "LAGS", (0.0,))
    shortened = _trace(seed)
    rests = 0
    is_resting = Node._is_resting

    def never(node: Node, now: float) -> bool:
        nonlocal rests
        rests += is_resting(node, now)
        return False

    monkeypatch.setattr(Node, "_is_resting", never)
    assert _trace(seed) == shortened
    assert rests > 0


def test_node_finishes_startup_as_soon_as_its_only_seed_turns_out_to_be_itself():
    own, alias = address_of(0), address_of(1)
    cluster = Simulation(0)
    node = cluster.start(own, seeds=[alias]).node
    node.tick(0.5)
    [(greeting, _)] = node.datagrams(0.5)
    node.next_deadline()
    node.receive(greeting, alias, 0.501)
    node.tick(0.501)
    node.datagrams(0.501)
    assert node.own_seed
    assert not node._contacts.is_starting
