"""If all datagrams between two sides are lost while their kernels answer, exactly one side starts shards."""

from itertools import product
from random import Random

import pytest

from gossipgroups import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister, make_node_id
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.seal import make_seal


def standing_of(own, hosts, side):
    """Return what the process `own` may do while those outside its `side` are busy suspects.

    `hosts` has a digit for the host of each process.
    """
    random = Random(0)
    addresses = [Address(f"10.0.0.{host}", 7000 + number) for number, host in enumerate(hosts)]
    seal = make_seal("busy", None, random.randbytes)
    node = Node(name="own", address=addresses[own], seal=seal, config=Config(), random=random, now=0.0)
    node.submit(Join("workers", "own", b"\xc0", create=True), 0.0)
    peers = {}
    for number in sorted(set(range(len(hosts))) - {own}):
        node_id = make_node_id(random, 0, 0, is_listener_marked=False)
        peers[number] = NodeRegister(node_id, 0, Status.ALIVE, addresses[number], f"w{number}")
        node._merge(peers[number], 0.0)
        node._merge(MembershipRegister("workers", f"w{number}", 1, node_id, 1, b"\xc0"), 0.0)
    node.set_job_groups(frozenset(["workers"]), 0.0)
    for number in sorted(peers.keys() - side):
        node._merge(peers[number].become(Status.SUSPECT), 0.0)
    node.state.live.busy = frozenset(node.state.live.suspects)
    for peer in peers.values():
        node.quorum.witness.on_busy(peer.node_id, 3.0)
    node.quorum.witness.step(3.0)  # by when its questions have ended
    return node.quorum.standing


@pytest.mark.parametrize("hosts", ["12", "123", "1234", "1123"])
def test_both_sides_keep_their_runs_and_exactly_one_starts_more(hosts):
    processes = range(len(hosts))
    for choices in product([True, False], repeat=len(set(hosts))):
        one = {number for number in processes if choices[int(hosts[number]) - 1]}
        sides = [side for side in (one, set(processes) - one) if side]
        standings = [standing_of(min(side), hosts, side) for side in sides]
        assert all(standing.may_keep for standing in standings)
        assert sum(standing.may_start for standing in standings) == 1, sides


def test_busy_processes_on_the_same_machine_delay_nothing():
    assert standing_of(2, "111", {2}).may_start
