"""Survivors of a mass failure find each other quickly, and a node with a bad link accuses few peers."""

import pytest

from gossipgroups.protocol.swim.sweep import SWEEP_SIZE
from gossipgroups.testing.medium import CLEAR
from tests.protocol.swim.test_busy import cluster

pytestmark = pytest.mark.usefixtures("untraced_test")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_three_survivors_drop_29_lost_machines_within_20_seconds(seed):
    simulation, events, processes = cluster(32, seed)
    survivors = simulation.random.sample(processes, 3)
    for process in processes:
        if process not in survivors:
            simulation.crash(process, silent=True)
    simulation.advance(20)
    assert [len(process.node.state.live) for process in survivors] == [3, 3, 3]
    assert len(events.failed) == 3 * 29


@pytest.mark.long
@pytest.mark.parametrize("loss", [0.8, 1.0])
def test_sweep_by_node_with_bad_link_accuses_no_peer(loss):
    simulation, _, (*_, victim) = cluster(16)
    simulation.medium.egress[victim.host] = CLEAR.but(loss=loss)
    simulation.medium.ingress[victim.host] = CLEAR.but(loss=loss)
    simulation.advance(20)
    assert 8 < victim.node._prober.sweep._size <= SWEEP_SIZE
    assert victim.node.stats.suspicions <= 6, "only its few periodic probes may accuse"
