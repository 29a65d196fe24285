"""The key for each receiver, and a cluster that only a few nodes hold together."""

from itertools import permutations
from math import inf

import pytest

from gossipgroups.protocol.key_choice import KeyChoice
from gossipgroups.protocol.keys import PLAIN, Key, KeyRing
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from tests.support.key_cluster import KeyCluster
from tests.support.nodes import a_node, an_id

OLD, NEW, NEXT = (Key(letter * 32) for letter in (b"o", b"n", b"x"))
PEER = an_id(1)


def a_choice(*keys, peer=None, is_starting=False, is_forced=False):
    """Return the choice of a node with these keys. `peer` are the keys of its only peer, if it has one."""
    state, ring = State(an_id(0), 100.0), KeyRing(keys)
    if peer is not None:
        state.merge(a_node(1).become(Status.ALIVE, key_ids=b"".join(key.packed_id for key in peer)), 0.0)
    choice = KeyChoice(state, ring)
    choice.configure(ring, is_forced=is_forced)
    choice.update(0.0, is_starting=is_starting)
    return choice


@pytest.mark.parametrize("is_starting", [False, True])
def test_peer_gets_the_earliest_usable_key_that_it_accepts(is_starting):
    rings = [ring for size in (1, 2, 3) for ring in permutations([OLD, NEW, NEXT, PLAIN], size)]
    for ours in rings:
        usable = [key for key in ours if key is not PLAIN or is_starting or key is ours[0]]
        for theirs in [(), *rings]:
            common = [key for key in usable if key in (theirs or [PLAIN])]
            choice = a_choice(*ours, peer=theirs, is_starting=is_starting)
            assert choice.key_for(PEER) == choice.advertised == (common or ours)[0].id
            assert bool(choice.cut_off) == (choice.cut_off_since(PEER) is not None) == (not common)


def test_key_whose_id_reads_as_plain_is_found_in_a_register():
    zero = Key((75_214).to_bytes(32, "big"))
    assert zero.packed_id == PLAIN.packed_id
    assert a_choice(NEW, zero, peer=[zero]).key_for(PEER) == zero.id


def test_forced_key_is_used_although_a_peer_lacks_it():
    choice = a_choice(NEW, OLD, peer=[OLD], is_forced=True)
    assert (choice.key_for(PEER), choice.waits_for, choice.cut_off) == (NEW.id, (), ("n1",))


def test_stranger_is_answered_under_its_last_usable_key():
    choice, answers = a_choice(NEXT, NEW, OLD, PLAIN), []
    for key in (PLAIN, OLD, NEW, PLAIN):
        choice.on_datagram(PEER, key.id)
        answers.append(choice.key_for(PEER))
    assert answers == [NEXT.id, OLD.id, NEW.id, NEW.id]


def test_stranger_is_not_answered_under_a_removed_key():
    choice = a_choice(NEW, OLD)
    choice.on_datagram(PEER, OLD.id)
    choice.configure(KeyRing([NEW, NEXT]), is_forced=False)
    choice.update(0.0, is_starting=False)
    assert choice.key_for(PEER) == NEW.id


def test_sole_seed_that_restarts_does_not_return_to_plaintext():
    """It cannot tell its former peer from a forged one."""
    cluster, keys = KeyCluster(["seed", "stuck"], seeds=["seed"]), set()
    assert cluster.start("seed", "pn")
    assert cluster.start("stuck", "-")
    cluster.stop("seed")
    assert cluster.start("seed", "np")
    cluster.on_datagram = lambda sender, receiver, key: keys.add((sender.host, key))
    cluster.sleep(15)
    assert keys == {("seed", "n"), ("stuck", "p")}


@pytest.mark.parametrize(
    ("size", "holders", "preset"),
    [
        (6, 1, "lan"),
        pytest.param(16, 1, "lan", marks=pytest.mark.long),
        *(
            pytest.param(*case, marks=pytest.mark.extended)
            for case in [(16, 8, "lan"), (16, 1, "wan"), (40, 1, "lan"), (40, 20, "lan")]
        ),
    ],
)
def test_stuck_host_that_few_nodes_reach_is_named_by_all_and_delays_no_change_for_long(size, holders, preset):
    """`holders` nodes still have the old key. The others reach the stuck host only through them."""
    stuck, *healthy = hosts = [f"h{number}" for number in range(size)]
    cluster = KeyCluster(hosts, seeds=healthy[:1], preset=preset)
    for host in healthy:
        assert cluster.start(host, "no")
    assert cluster.start(stuck, "o")
    period = cluster.simulation.config.probe_period
    cluster.sleep(period)
    for host in healthy[holders:]:
        cluster.reload(host, "n")

    runs, deaths = cluster.running, []
    cluster.on_death = lambda run, host: deaths.append((run, host))
    assert max(cluster.time_change(host) for host in hosts[:6]) < inf

    # Until gossip has told it of the removals, the stuck host may choose relays that cannot read it.
    assert cluster.wait_for(lambda: len(runs[stuck].node.key_choice.cut_off) == size - 1 - holders, period)
    cluster.sleep(period)  # for the probes that began before
    suspicions = {host: run.node.stats.suspicions for host, run in runs.items()}
    cluster.sleep(size * period)  # every node probes every other
    assert {host: run.node.stats.suspicions for host, run in runs.items()} == suspicions
    assert deaths == []
    for host in healthy:
        choice = runs[host].node.key_choice
        assert (*choice.waits_for, *choice.cut_off) == (stuck,)
