"""A group whose round keeps restarting converges in batches, and delays nothing else."""

import pytest

from gossipgroups.protocol.batching.floods import CLAIM_RETRANSMIT_FACTOR
from gossipgroups.protocol.batching.gate import MAX_HOLD_ROUND_TRIPS
from gossipgroups.protocol.convergence.tracker import RESTARTS_TO_STARVE
from gossipgroups.protocol.groups.rules import Create, Join, Leave, LeaveAll, Update
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation
from sims.measures.cluster import NOTHING, make_whole
from sims.measures.preformed import GROUP, preform
from tests.support.nodes import Wire

CLAIMS = CLAIM_GROUPS[0]
LARGE = encode_capabilities("x" * 500)


class Cluster(Simulation):
    def __init__(self, latency, nodes=2):
        super().__init__(1, line=Line(latency=Constant(latency)))
        self.host, *self.peers = preform(self, nodes)
        self.node, self.views = self.host.node, self.host.node.state.views
        self.call(Create(CLAIMS), Create("quiet"))
        make_whole(self)
        for process in (self.host, *self.peers):
            process.node._prober.round_trips.mean = 2 * latency

    def call(self, *commands):
        for command in commands:
            self.submit(self.host, command)

    def reports(self, group, member, within):
        return self.advance_until(lambda: member in self.node.reports.reported(group), within, every=0.005)


def restart_round(cluster, times):
    """Open the group's round, and restart it after the time that a burst may take."""
    cluster.call(Join(GROUP, "first", NOTHING))
    cluster.advance(cluster.config.settle_retry + 0.001)
    cluster.call(*(Join(GROUP, str(number), NOTHING) for number in range(times)))
    return cluster


@pytest.fixture
def flooded():
    return restart_round(Cluster(latency=0.04, nodes=3), RESTARTS_TO_STARVE)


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


def toggle(process, number):
    name = process.node.state.own.name
    return Join(GROUP, name, NOTHING) if number % 2 else Leave(GROUP, name, own=True)


@pytest.mark.long
@pytest.mark.parametrize("round_trip", [0.03, 0.15])
@pytest.mark.parametrize(
    "change",
    [
        lambda process, number: Join(GROUP, f"{process.name}-{number}", NOTHING),
        lambda process, number: Update(GROUP, process.node.state.own.name, encode_capabilities(number)),
        toggle,
    ],
    ids=["hosted members", "updates", "own members"],
)
@pytest.mark.parametrize("writers", [1, 3])
def test_join_converges_beside_a_steady_stream(round_trip, change, writers):
    cluster = Cluster(latency=round_trip / 2, nodes=4)
    for number in range(60 + round(15 * round_trip * 60)):
        if number == 60:
            cluster.call(Join(GROUP, "newcomer", NOTHING))
        writer = cluster.peers[number % writers]
        cluster.submit(writer, change(writer, number // writers))
        cluster.advance(1 / 60)
        if all("newcomer" in one.node.reports.reported(GROUP) for one in (cluster.host, *cluster.peers)):
            return
    pytest.fail("the join took more than 15 round trips")


def test_one_burst_and_a_few_restarts_are_not_held():
    cluster = Cluster(latency=0.04, nodes=3)
    cluster.call(*(Join(GROUP, f"burst-{number}", NOTHING) for number in range(100)))
    restart_round(cluster, RESTARTS_TO_STARVE)
    assert cluster.node.idle


def test_quiet_group_is_not_held(flooded):
    flooded.call(*(Join("quiet", str(number), NOTHING) for number in range(10)))
    assert flooded.node.idle


def test_held_update_is_visible_at_once_and_delays_nothing(flooded):
    flooded.call(Update(GROUP, "first", LARGE), Join("quiet", "later", NOTHING))
    assert flooded.node.idle
    assert (
        flooded.node.state.shown(GROUP)["first"].capabilities
        == LARGE
        != flooded.views[GROUP]["first"].capabilities
    )
    flooded.advance(0.6)
    assert flooded.peers[0].node.reports.reported(GROUP)["first"].capabilities == LARGE


def test_only_claims_overtake_a_batch(holding):
    holding.call(Update(GROUP, "held", LARGE), Join("quiet", "later", NOTHING))
    holding.call(Join(CLAIMS, "claim", NOTHING), Update(CLAIMS, "claim", LARGE, max_deferral=1.0))
    assert holding.views[CLAIMS]["claim"].capabilities == LARGE
    assert not holding.views["quiet"]
    assert not holding.node.idle
    assert holding.reports("quiet", "later", within=0.6)
    assert holding.views[GROUP]["held"].capabilities == LARGE


@pytest.mark.parametrize(("members", "factor"), [(0, 1), (200, CLAIM_RETRANSMIT_FACTOR)])
def test_claim_gets_more_transmissions_beside_a_flood(members, factor):
    cluster = Cluster(latency=0.001)
    cluster.call(*(Join(GROUP, str(number), NOTHING) for number in range(members)))
    cluster.call(Join(CLAIMS, "urgent", NOTHING))
    gossip = cluster.node._gossip
    assert sum(b"urgent" in b"".join(gossip.fill(1000)) for _ in range(100)) == factor * gossip.limit
    assert not cluster.node._rumours


def test_lease_expiry_removes_held_members_at_once(holding):
    holding.call(LeaveAll(None))
    assert holding.node.idle
    assert len(holding.views[GROUP]) == len(holding.peers)


def close_gate(node, now):
    """Make a node hold starts and stops, as if the root scope were starved."""
    node._gate.turn_ended({ROOT}, {ROOT}, now)
    node._gate.turn_ended = lambda *_: None  # so that convergence does not end the hold early
    assert node._gate.holds(now)
    return node._gate.deadline(now)


def test_new_node_is_held_until_the_gate_opens():
    wire = Wire(1)
    (seed,) = wire.nodes
    opens_at = close_gate(seed, wire.now)
    joiner = wire.add(seeds=[seed])
    wire.run(opens_at - wire.delay)
    assert joiner.node_id not in seed.state.live
    wire.run(1.5 * wire.delay)
    assert joiner.node_id in seed.state.live


def test_leave_is_held_until_the_gate_opens():
    wire = Wire(1)
    (node,) = wire.nodes
    opens_at = close_gate(node, wire.now)
    node.leave(wire.now)
    wire.turn(node)
    wire.run(opens_at - wire.delay)
    assert node.state.own.status is Status.ALIVE
    wire.run(2 * wire.delay)
    assert node.state.own.status is Status.LEFT


def test_stop_releases_a_batch(holding):
    holding.stop(holding.host)
    assert holding.node.state.own.status is Status.LEFT
    assert holding.node.idle


@pytest.mark.parametrize(("is_restarted", "fraction"), [(False, 1), (True, 0.5)])
def test_batch_is_released_without_convergence(holding, is_restarted, fraction, monkeypatch):
    """A node that misses the end of a round follows when its peers release their changes."""
    monkeypatch.setattr(holding.node._convergence, "_is_complete", lambda scope: False)
    peer, longest = holding.peers[0], MAX_HOLD_ROUND_TRIPS * 0.08
    peer.node._gate.holds = lambda *_: False  # as if it had seen the round end
    began = holding.now
    while not holding.node.idle and holding.now < began + 2 * longest:
        if is_restarted:
            holding.submit(peer, Join(GROUP, str(holding.now), NOTHING))
        holding.advance(0.02)
    assert holding.now - began == pytest.approx(fraction * longest, abs=0.05)


def test_late_news_of_a_lossy_round_releases_nothing(holding, monkeypatch):
    monkeypatch.setattr(holding.node._convergence, "_is_complete", lambda scope: False)
    holding.peers[0].node._gate.holds = lambda *_: False
    holding.advance(8 * 0.08)
    holding.submit(holding.peers[0], Join(GROUP, "late", NOTHING))
    holding.advance(2 * 0.08)
    assert "late" in holding.views[GROUP]
    assert "held" not in holding.views[GROUP]


@pytest.mark.parametrize(("group", "rooms"), [(CLAIMS, 1), (CLAIMS, 30), ("quiet", 1)])
def test_other_changes_overtake_the_rumours_of_a_flood(group, rooms):
    cluster = Cluster(latency=0.001, nodes=3)
    cluster.call(*(Join(f"room-{number % rooms}", str(number), LARGE, create=True) for number in range(400)))
    cluster.advance(0.03)
    cluster.call(Join(group, "urgent", NOTHING))
    assert cluster.reports(group, "urgent", within=0.1)
