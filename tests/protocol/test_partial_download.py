"""A node that has most of a large state fetches the rest."""

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.registers import GroupRegister, encode_capabilities
from sims.engine import Simulation
from sims.measures.preformed import start_worker

GROUPS = 1900
"""With one member each, a bucket's hashes take about half a datagram, which packs worst."""
MISSING_BUCKETS = 6


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_start_fetches_the_last_buckets_although_the_first_keep_differing(seed):
    simulation = Simulation(seed, Config.lan())
    first = start_worker(simulation, 0, seeds=())
    first.node.finish_startup()
    groups = [f"group-{seed}-{number}" for number in range(GROUPS)]
    for group in groups:
        simulation.submit(first, Join(group, "member", encode_capabilities(None), create=True))
    simulation.advance(2)

    buckets = first.node.state.replica.compared
    downloaded = [register for bucket in buckets[:-MISSING_BUCKETS] for register in bucket.values()]
    for bucket in buckets[-MISSING_BUCKETS:]:
        # An empty bucket would be filled without comparing hashes.
        one_group = next(register for register in bucket.values() if isinstance(register, GroupRegister))
        downloaded.append(one_group)
    second = start_worker(simulation, 1)
    for register in downloaded:
        second.node.state.merge(register, second.clock.read(simulation.now))

    simulation.advance_until(lambda: second.node.joined, within=10)
    assert second.node.joined
    assert second.node.state.views.digests == first.node.state.views.digests
