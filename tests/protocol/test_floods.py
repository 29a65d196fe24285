"""Floods of hosted members converge in batches, and delay nothing else."""

import pytest

from gossipgroups.protocol.batching.floods import (
    CLAIM_RETRANSMIT_FACTOR,
    FLOOD_BURST,
    FLOOD_RATE,
    MAX_BACKLOG,
)
from gossipgroups.protocol.batching.gate import MAX_HOLD
from gossipgroups.protocol.groups.rules import Create, Join, Leave, LeaveAll, Update
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.status import Status
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation
from sims.measures.cluster import NOTHING, make_whole
from sims.measures.preformed import GROUP, preform

CLAIMS = CLAIM_GROUPS[0]
LARGE = encode_capabilities("x" * 500)


class Cluster(Simulation):
    def __init__(self, latency, nodes=2):
        super().__init__(1, line=Line(latency=Constant(latency)))
        self.host, *self.peers = preform(self, nodes)
        self.node, self.views = self.host.node, self.host.node.state.views
        self.call(Create(CLAIMS), Create("quiet"))
        make_whole(self)

    def call(self, *commands):
        for command in commands:
            self.submit(self.host, command)

    def reports(self, group, member, within):
        return self.advance_until(lambda: member in self.node.reports.reported(group), within, every=0.005)


@pytest.fixture
def flooded():
    """A cluster whose window has just closed."""
    cluster = Cluster(latency=0.04, nodes=3)
    cluster.call(*(Join(GROUP, str(number), NOTHING) for number in range(FLOOD_BURST + 1)))
    cluster.advance(cluster.config.settle_retry + 0.001)
    return cluster


@pytest.fixture
def holding(flooded):
    flooded.call(Join(GROUP, "held", NOTHING))
    assert "held" not in flooded.views[GROUP]
    return flooded


@pytest.mark.parametrize("groups", [[GROUP], [GROUP, "quiet"]])
def test_groups_converge_during_a_flood(groups):
    cluster = Cluster(latency=0.02)
    for number in range(600):
        cluster.call(Join(groups[number % len(groups)], str(number), NOTHING))
        if number % 10 == 0:
            cluster.advance(0.01)
    assert sum(len(cluster.node.reports.reported(group)) for group in groups) > 300


def test_nothing_is_held_up_to_the_rate():
    cluster = Cluster(latency=0.04, nodes=3)
    for number in range(FLOOD_BURST + 5 * MAX_BACKLOG):
        if number >= FLOOD_BURST:
            cluster.advance(1 / FLOOD_RATE)
        cluster.call(Join(GROUP, str(number), NOTHING))
        assert cluster.node.idle


def test_quiet_group_is_not_held(flooded):
    flooded.call(*(Join("quiet", str(number), NOTHING) for number in range(MAX_BACKLOG)))
    assert flooded.node.idle


def test_only_claims_overtake_a_batch(holding):
    holding.call(Update(GROUP, "held", LARGE), Join("quiet", "later", NOTHING))
    holding.call(Join(CLAIMS, "claim", NOTHING), Update(CLAIMS, "claim", LARGE, max_deferral=1.0))
    assert holding.views[CLAIMS]["claim"].capabilities == LARGE
    assert not holding.views["quiet"]
    assert not holding.node.idle
    assert holding.reports("quiet", "later", within=0.6)
    assert holding.views[GROUP]["held"].capabilities == LARGE


@pytest.mark.parametrize(("members", "factor"), [(0, 1), (FLOOD_BURST, CLAIM_RETRANSMIT_FACTOR)])
def test_claim_gets_more_transmissions_beside_a_flood(members, factor):
    cluster = Cluster(latency=0.001)
    cluster.call(*(Join(GROUP, str(number), NOTHING) for number in range(members)))
    cluster.call(Join(CLAIMS, "urgent", NOTHING))
    gossip = cluster.node._gossip
    assert sum(b"urgent" in b"".join(gossip.fill(1000)) for _ in range(100)) == factor * gossip.limit
    assert not cluster.node._rumours


def test_own_member_releases_a_batch(holding):
    holding.call(Leave(GROUP, holding.node.state.own.name, own=True))
    assert holding.node.idle
    assert "held" in holding.views[GROUP]


def test_lease_expiry_removes_held_members_at_once(holding):
    holding.call(LeaveAll(None))
    assert holding.node.idle
    assert len(holding.views[GROUP]) == len(holding.peers)


def test_stop_releases_a_batch(holding):
    holding.stop(holding.host)
    assert holding.node.state.own.status is Status.LEFT
    assert holding.node.idle


def test_batch_is_released_without_convergence(holding):
    for number in range(round(MAX_HOLD * holding.config.leave_timeout / 0.02)):
        assert not holding.node.idle
        holding.submit(holding.peers[0], Update(GROUP, holding.peers[0].node.state.own.name, bytes([number])))
        holding.advance(0.02)
    assert holding.node.idle


@pytest.mark.parametrize(("group", "rooms"), [(CLAIMS, 1), (CLAIMS, 30), ("quiet", 1)])
def test_other_changes_overtake_the_rumours_of_a_flood(group, rooms):
    cluster = Cluster(latency=0.001, nodes=3)
    cluster.call(*(Join(f"room-{number % rooms}", str(number), LARGE, create=True) for number in range(400)))
    cluster.advance(0.03)
    cluster.call(Join(group, "urgent", NOTHING))
    assert cluster.reports(group, "urgent", within=0.1)
