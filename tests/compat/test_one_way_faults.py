"""A node that cannot send, in clusters that are mixed with real nodes of 0.9.0, in virtual time."""

# until 0.9.0

import pytest

from gossipgroups.config import Config
from sims.engine import Simulation, Watcher
from tests.compat.test_slow_suspects import start_mixed

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced_test")]

NODES = 4


class Notifications(Watcher):
    def __init__(self):
        self.hosts = []

    def called(self, process, events, outcomes):
        # Each release has its own classes of events.
        self.hosts += [process.host for event in events if type(event).__name__ == "DeclaredDead"]


@pytest.mark.parametrize("old", [{0}, {1, 2}, {0, 1, 2}], ids=["old node", "one new peer", "both"])
@pytest.mark.parametrize("seed", range(3))
def test_node_that_cannot_send_is_notified_and_returns(old, seed):
    notifications = Notifications()
    simulation = Simulation(seed, Config.lan(), watchers=[notifications])
    processes = start_mixed(simulation, NODES, old)
    faulty, *peers = processes
    simulation.advance(3 + seed / 7)

    for peer in peers:
        simulation.medium.cut(faulty.host, peer.host, both=False)
    simulation.advance(30)
    assert notifications.hosts == [faulty.host]

    simulation.medium.mend()
    simulation.advance(5)
    assert [len(process.node.state.live) for process in processes] == [NODES] * NODES
