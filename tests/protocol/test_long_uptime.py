"""Counters and clocks keep working at values too large for a simulation to reach naturally."""

import pytest

from gossipgroups.protocol.groups.rules import Update
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.registers import encode_capabilities
from sims.engine import Simulation
from sims.measures.cluster import join_all, make_whole, start_nodes


@pytest.mark.parametrize("bits", [16, 31, 32, 46])
def test_sequence_numbers_and_logical_clocks_work_across_integer_size_boundaries(bits):
    simulation = Simulation(bits, keys=KeyRing([Key(bytes(range(32)))]))
    processes = start_nodes(simulation, 3)
    join_all(simulation, processes, "group")
    make_whole(simulation)
    refused = [process.node.stats.refused.copy() for process in processes]
    for process in processes:
        process.node._outbox._number = process.node.state.memberships._highest_clock = 2**bits - 3
    for value in map(encode_capabilities, range(6)):
        for process in processes:
            simulation.submit(process, Update("group", process.host, value))
        simulation.advance(2)
        for process in processes:
            members = process.node.state.views["group"].values()
            assert [member.capabilities for member in members] == [value] * 3
    assert all(member.clock > 2**bits for member in members)
    assert all(process.node._outbox.number > 2**bits for process in processes)
    assert [process.node.stats.refused for process in processes] == refused
