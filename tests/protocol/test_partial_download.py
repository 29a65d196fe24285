"""A node that has most of a large state fetches the rest."""

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.registers import GroupRegister, encode_capabilities
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation, address_of
from sims.measures.cluster import start_nodes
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


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_first_seed_admits_starts_once_repairs_have_finished_its_download(seed):
    """After a cut, the first seed downloads in rounds. It has no seed to continue them if an ack is lost."""
    simulation = Simulation(seed, Config.lan().but(repair_datagrams=4), line=Line(latency=Constant(0.04)))
    first, peer = start_nodes(simulation, 2)
    simulation.advance(6)
    simulation.medium.partition([peer.host])
    simulation.advance(15)
    for number in range(100):
        simulation.submit(peer, Join("g", f"member-{number}", bytes(500), create=True))
    simulation.medium.mend()
    simulation.seek(first, [peer.address])  # so that it is the one to greet
    assert simulation.advance_until(lambda: first.node._contacts.download.is_partial, within=10, every=0.01)
    simulation.seek(first, [])
    simulation.medium.partition([peer.host])
    simulation.advance(0.3)
    simulation.medium.mend()
    assert simulation.advance_until(lambda: len(first.node.state.views["g"]) == 100, within=30)
    simulation.advance(3)

    new = simulation.start(address_of(2), seeds=[first.address])
    assert simulation.advance_until(lambda: new.node.joined, within=4.5)
