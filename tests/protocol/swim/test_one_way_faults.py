"""Which nodes are notified that they are dead when one host's traffic is blocked in one direction."""

import pytest

from gossipgroups.config import Config
from sims.engine import Simulation, Watcher, address_of, host_of

FAULTY = host_of(0)


class Deaths(Watcher):
    def __init__(self):
        self.notified = []
        self.declarers = set()

    def called(self, process, events, outcomes):
        for event in events:
            kind = type(event).__name__  # in a mixed cluster, each release has its own classes
            if kind == "DeclaredDead":
                self.notified.append(process.host)
            elif kind == "NodeFailed":
                self.declarers.add(process.host)


def deaths_after_cuts(links, nodes, seed):
    deaths = Deaths()
    simulation = Simulation(seed, Config.lan(), watchers=[deaths])
    for place in range(nodes):
        simulation.start(address_of(place), seeds=[address_of(0)])
    simulation.advance(3 + seed / 7)
    for source, target in links:
        simulation.medium.cut(source, target, both=False)
    simulation.advance(30)
    return deaths


@pytest.mark.parametrize("nodes", [3, 4, 5])
@pytest.mark.parametrize("seed", range(4))
def test_node_that_cannot_send_is_notified_of_its_death(nodes, seed):
    outbound = [(FAULTY, host_of(place)) for place in range(1, nodes)]
    assert deaths_after_cuts(outbound, nodes, seed).notified == [FAULTY]


@pytest.mark.parametrize("nodes", [2, 3])
@pytest.mark.parametrize("seed", range(2))
def test_node_that_cannot_receive_does_not_notify_its_peers(nodes, seed):
    inbound = [(host_of(place), FAULTY) for place in range(1, nodes)]
    deaths = deaths_after_cuts(inbound, nodes, seed)
    assert FAULTY in deaths.declarers
    assert not deaths.notified
