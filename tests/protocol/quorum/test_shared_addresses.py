"""The one vote of a NAT's address never lets both sides of a partition run a job."""

from itertools import product
from random import Random

import pytest

from gossipgroups import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.quorum.lease import LEASE_PERIODS
from gossipgroups.protocol.registers import MembershipRegister, NodeRegister, make_node_id
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.transport.udp.advertise import is_translated


def standing_of(own, hosts, side, *, is_forwarded=True, has_noticed=True, workers=None):
    """Return what the machine `own` may do after a lease's time in which only those in `side` have acked.

    `hosts` has a digit for the address of each machine.
    """
    random = Random(0)
    addresses = [Address(f"10.0.0.{host}", 7000 + number) for number, host in enumerate(hosts)]
    node = Node(
        name="own",
        address=addresses[own],
        seal=make_seal("nat", None, random.randbytes),
        config=Config(),
        random=random,
        now=0.0,
        is_forwarded=is_forwarded,
    )
    node.submit(Join("workers", "own", b"\xc0", create=True), 0.0)
    peers = {}
    for number in sorted(set(range(len(hosts))) - {own}):
        node_id = make_node_id(random, 0, 0, is_listener_marked=False, is_forwarded=is_forwarded)
        peers[number] = NodeRegister(node_id, 0, Status.ALIVE, addresses[number], f"w{number}")
        node._merge(peers[number], 0.0)
        if workers is None or number in workers:
            node._merge(MembershipRegister("workers", f"w{number}", 1, node_id, 1, b"\xc0"), 0.0)
    node.set_job_groups(frozenset(["workers"]), 0.0)
    for number in sorted(peers.keys() - side) if has_noticed else ():
        node.state.live.lost.add(peers[number].node_id)
        node._merge(peers[number].become(Status.DEAD), 0.0)
    for now in range(1, LEASE_PERIODS + 2, 3):
        for number in side - {own}:
            node.quorum.witness.on_busy(peers[number].node_id, now)
        node.quorum.witness.step(now)
    return node.quorum.standing.may_keep, node.quorum.report.tally.has_majority


@pytest.mark.parametrize(
    "hosts", ["11", "112", "1122", "1123", pytest.param("11123", marks=pytest.mark.long)]
)
def test_no_side_takes_over_while_the_other_keeps_its_lease(hosts):
    machines = range(len(hosts))
    for choices in product([True, False], repeat=len(hosts)):
        keepers = {number for number in machines if choices[number]}
        takers = set(machines) - keepers
        if keepers and takers:
            may_keep, _ = standing_of(min(keepers), hosts, keepers)
            _, has_majority = standing_of(min(takers), hosts, takers)
            assert not (may_keep and has_majority), (keepers, takers)
            assert may_keep or has_majority, "or the jobs of both sides would be idle"


def test_worker_behind_the_same_address_must_ack_like_any_other():
    may_keep, _ = standing_of(0, "1123", {0}, has_noticed=False, workers={0, 1})
    assert not may_keep


def test_lost_process_does_not_divide_the_vote_of_an_ordinary_host():
    assert standing_of(1, "112", {1, 2}, is_forwarded=False) == (True, True)


@pytest.mark.parametrize(
    ("bound", "advertised", "expected"),
    [
        ("10.0.0.1", "10.0.0.1", False),
        ("10.0.0.1", "192.0.2.7", True),
        ("0.0.0.0", "127.0.0.2", False),
    ],
)
def test_only_another_machines_address_counts_as_translated(bound, advertised, expected):
    assert is_translated(Address(bound, 7946), Address(advertised, 17946)) is expected
