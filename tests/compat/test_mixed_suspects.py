"""Slow and busy suspects beside real nodes of the previous release, in virtual time."""

from functools import partial

import pytest

from sims.engine import address_of
from tests.support.released_nodes import start_released
from tests.support.releases import PREVIOUS_RELEASE
from tests.support.slow_suspects import LOSS_LIMIT, SETTLED_LAN, Cluster, evicts_despite_one_ack

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced_test")]

NODES = 8
MEMBER = NODES - 1
SEEDS = range(3)
RELIABLE_REPORTS = SETTLED_LAN.but(busy_timeout=600, retransmit_multiplier=12)
"""For clusters with a node that cannot check. In both versions, it evicts a busy member if the gossip of
the first report misses it. With six such nodes and the default multiplier, one run in 30 ends that way.
"""


def start_mixed(simulation, nodes, old):
    """Start a cluster in which the nodes with the indices in `old` run the previous release."""
    start_old = partial(start_released, simulation, PREVIOUS_RELEASE)
    return [
        (start_old if index in old else simulation.start)(address_of(index), seeds=[address_of(0)][:index])
        for index in range(nodes)
    ]


def mixed(seed, old, config=SETTLED_LAN):
    # Without keys, a node checks only the peers that it has probed, which takes up to two rounds of probes.
    return Cluster(NODES, seed, config, age=2 * NODES, start=partial(start_mixed, old=old))


@pytest.mark.parametrize("old", [{0}, {0, 1, 2, 3}], ids=["one peer", "most peers"])
def test_member_behind_a_queue_stays(old):
    for seed in SEEDS:
        cluster = mixed(seed, old)
        cluster.fill_queue(2, 7)
        assert cluster.seen.was_suspected
        assert not cluster.seen.evictions


def test_old_node_waits_for_a_suspect_whose_ack_only_a_new_node_has_received():
    for seed in SEEDS:
        assert not evicts_despite_one_ack(mixed(seed, {0}))


def test_old_member_behind_a_queue_stays_until_it_is_lost():
    cluster = mixed(0, {MEMBER}, SETTLED_LAN.but(busy_timeout=600))
    cluster.fill_queue(2, 8)
    assert not cluster.seen.evictions
    assert cluster.member.node.node_id not in cluster.seen.busy_nodes
    assert cluster.lose_machine() < LOSS_LIMIT


@pytest.mark.parametrize("checker", [0, 3], ids=["old checker", "new checker"])
def test_busy_process_stays(checker):
    """Only one peer can check, and does so every 30 s, so both versions depend on its first report."""
    for seed in SEEDS:
        cluster = mixed(seed, {0, 1, 2}, RELIABLE_REPORTS)
        simulation = cluster.simulation
        simulation.tcp.blocked |= {other.host for other in cluster.others} - {cluster.others[checker].host}
        simulation.pause(cluster.member, busy=True)
        cluster.advance(10)
        assert not cluster.seen.evictions
        assert all(cluster.member.node.node_id in other.node.state.live.busy for other in cluster.others)


@pytest.mark.parametrize("old", [set(), {0, 1}], ids=["no old node", "two old peers"])
def test_process_that_becomes_busy_just_after_a_queue_stays(old):
    """Its suspicion starts slow, which must not hide the first report that it is busy."""
    for seed in SEEDS:
        cluster = mixed(seed, old, RELIABLE_REPORTS)
        simulation, member = cluster.simulation, cluster.member
        simulation.tcp.blocked.add(cluster.others[-1].host)  # so that this node cannot check for itself
        cluster.fill_queue(1, 4)
        del simulation.medium.egress[member.host]
        cluster.advance(1.2)
        simulation.pause(member, busy=True)
        cluster.advance(15)
        assert not cluster.seen.evictions


def test_lost_machine_is_found_promptly():
    times = sorted(mixed(seed, {0, 1, 2}).lose_machine() for seed in SEEDS)
    assert times[1] < 3


def start_patient_member(simulation, nodes):
    """Only the last node has a raised `silent_timeout`. The seed and one more run the previous release."""
    config = simulation.config.but(silent_timeout=10)
    others = start_mixed(simulation, nodes - 1, {0, 1})
    return [*others, simulation.start(address_of(nodes - 1), seeds=[address_of(0)], config=config)]


def test_old_nodes_wait_for_an_advertised_silent_timeout():
    cluster = Cluster(5, 0, start=start_patient_member)
    for other in cluster.others:
        assert len(other.node.state.live) == 5
        assert other.node.state.replica.digest == cluster.member.node.state.replica.digest
        assert not other.node.stats.refused
    assert cluster.lose_machine() > 10
