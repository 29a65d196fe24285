"""Requests in a cluster that has forgotten a node, where every new sender must echo a cookie."""

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.wire.messages import ANSWERED
from sims.engine import Simulation, Watcher, address_of
from sims.measures.cluster import join_all, make_whole, start_nodes

pytestmark = pytest.mark.long

NODES = 24
"""So many that a new node sends nothing to some of them for several seconds."""
FORGET_AFTER = 40.0


class Echoes(Watcher):
    """Answers each request with its value."""

    def began(self, simulation):
        self.simulation = simulation

    def turned(self, process):
        for request in process.node.messenger.take_incoming():
            self.simulation.reply(process, request, ANSWERED, request.value)


def start_old_cluster(simulation):
    *remaining, forgotten = processes = start_nodes(simulation, NODES + 1)
    join_all(simulation, processes, "g")
    simulation.advance(NODES)  # until it has probed everyone
    simulation.stop(forgotten)

    def is_forgotten():
        return all(forgotten.node.node_id not in process.node.state.replica.nodes for process in remaining)

    assert simulation.advance_until(is_forgotten, within=3 * FORGET_AFTER)
    return remaining


@pytest.mark.parametrize("keys", [None, KeyRing([Key(bytes(range(32)))])], ids=["plain", "encrypted"])
@pytest.mark.parametrize("size", [1, 100])
@pytest.mark.parametrize("asker", ["old", "new"])
def test_new_member_exchanges_requests_with_every_node_promptly(asker, size, keys):
    simulation = Simulation(1, Config(forget_after=FORGET_AFTER), keys=keys, watchers=[Echoes()])
    old_processes = start_old_cluster(simulation)
    new = simulation.start(address_of(NODES + 1), seeds=[address_of(0)])
    join_all(simulation, [new], "g")
    make_whole(simulation)

    calls = []
    for old in old_processes:
        sender, recipient = (old, new) if asker == "old" else (new, old)
        calls.append(GroupAsk("g", "t", bytes(size), sender.clock.read(simulation.now) + 5))
        simulation.ask(sender, calls[-1], [recipient.host])
    simulation.advance(2)

    assert [list(call.values.values()) for call in calls] == [[bytes(size)]] * NODES
