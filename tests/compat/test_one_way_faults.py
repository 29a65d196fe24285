"""A node that cannot send, in clusters that are mixed with real nodes of 0.9.0, in virtual time."""

# until 0.9.0

import pytest

from gossipgroups.config import Config
from sims.engine import Simulation
from tests.compat.test_slow_suspects import start_mixed
from tests.protocol.swim.test_one_way_faults import Deaths

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced_test")]

NODES = 4


@pytest.mark.parametrize("old", [{0}, {1, 2}, {0, 1, 2}], ids=["old node", "one new peer", "both"])
@pytest.mark.parametrize("seed", range(3))
def test_node_that_cannot_send_is_notified_and_returns(old, seed):
    deaths = Deaths()
    simulation = Simulation(seed, Config.lan(), watchers=[deaths])
    processes = start_mixed(simulation, NODES, old)
    faulty, *peers = processes
    simulation.advance(3 + seed / 7)

    for peer in peers:
        simulation.medium.cut(faulty.host, peer.host, both=False)
    simulation.advance(30)
    assert deaths.notified == [faulty.host]

    simulation.medium.mend()
    simulation.advance(5)
    assert [len(process.node.state.live) for process in processes] == [NODES] * NODES
