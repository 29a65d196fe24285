"""A member behind a queue is neither evicted nor busy, and the loss of a machine is still found promptly."""

from functools import partial
from statistics import median

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.dissemination import SLOW_RETRANSMIT_FACTOR
from gossipgroups.protocol.swim.suspicion import EVICTION_MEMORY, MIN_REFUTATION_LAG, slow_timeout
from gossipgroups.protocol.wire.codec import pack_payload, unpack_payload
from gossipgroups.protocol.wire.messages import SLOW, Ack, Busy, BusyReport
from gossipgroups.protocol.wire.outbox import ROOM
from gossipgroups.testing import Constant, Line
from sims.engine import address_of
from tests.support.nodes import a_node, an_id
from tests.support.rig import CONFIG, TARGET, Rig, an_accusation
from tests.support.slow_suspects import LOSS_LIMIT, SETTLED_LAN, Cluster, evicts_despite_one_ack

SUSPECT = an_id(TARGET)
SLOW_TIMEOUT = slow_timeout(CONFIG)
QUEUE_LAG = 2 * MIN_REFUTATION_LAG * CONFIG.silent_timeout

# The rule, at one node.


def accuse(rig, now, incarnation=0):
    """Start a suspicion with enough accusers for the silence rule."""
    for accuser in (2, 3, 4):
        rig.detector.on_accusation(an_accusation(accuser, incarnation), now)


def suspecting(nodes=8):
    rig = Rig(nodes)
    accuse(rig, 0.0)
    return rig


def deadline(rig):
    return rig.detector.suspicions.deadline(len(rig.state.live), rig.state.live.healthy)


def take_reports(rumours):
    """Return the busy reports in the next datagram, as a peer would decode them."""
    sections = rumours.take(ROOM, 1, lambda register: 0)
    assert sum(map(len, sections)) <= ROOM
    decoded = unpack_payload(pack_payload(sections)) if sections else []
    return [report for section in decoded if isinstance(section, Busy) for report in section.reports]


@pytest.mark.parametrize("nodes", [8, 200])
def test_ack_gives_a_suspect_the_same_time_in_any_cluster(nodes):
    rig = suspecting(nodes)
    assert deadline(rig) == CONFIG.silent_timeout
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 0.5)
    assert deadline(rig) == SLOW_TIMEOUT
    assert not rig.state.live.busy


def test_stale_acks_and_reports_neither_add_time_nor_cause_more_gossip():
    rig = suspecting()
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 0.5)
    for _ in range(SLOW_RETRANSMIT_FACTOR):
        assert take_reports(rig.rumours) == [(SUSPECT, 0, SLOW)]
    for now in (1.0, 2.0, 3.9):
        rig.detector.on_ack(SUSPECT, Ack(77, 0), now)
        rig.detector.busy.on_report(BusyReport(SUSPECT, 0, SLOW), now)
    assert deadline(rig) == SLOW_TIMEOUT
    assert take_reports(rig.rumours) == []


def test_ack_before_a_suspicion_or_from_another_node_has_no_effect():
    rig = Rig(8)
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 0.0)
    accuse(rig, 0.0)
    rig.detector.on_ack(an_id(2), Ack(77, 0), 0.1)
    assert deadline(rig) == CONFIG.silent_timeout


@pytest.mark.parametrize(("incarnation", "expected"), [(0, CONFIG.silent_timeout), (1, SLOW_TIMEOUT)])
def test_report_counts_only_for_its_incarnation(incarnation, expected):
    rig = Rig(8)
    rig.learn(a_node(TARGET, 1), 0.0)
    accuse(rig, 0.0, incarnation=1)
    rig.detector.busy.on_report(BusyReport(SUSPECT, incarnation, SLOW), 0.1)
    assert deadline(rig) == expected


def test_refutation_ends_the_gossip_about_a_slow_suspect():
    rig = suspecting()
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 0.5)
    rig.learn(a_node(TARGET, 1), 0.5)
    assert take_reports(rig.rumours) == []


@pytest.mark.parametrize(
    ("lag", "calm", "awareness", "expected"),
    [
        pytest.param(QUEUE_LAG, 0.9 * SLOW_TIMEOUT, 0, SLOW_TIMEOUT, id="soon after a queue"),
        pytest.param(QUEUE_LAG, 1.1 * SLOW_TIMEOUT, 0, CONFIG.silent_timeout, id="long after a queue"),
        pytest.param(QUEUE_LAG, 1.1 * SLOW_TIMEOUT, 1, SLOW_TIMEOUT, id="at a node that probes rarely"),
        pytest.param(0.01, 0.1, 0, CONFIG.silent_timeout, id="soon after a pause"),
    ],
)
def test_next_suspicion_starts_slow_only_soon_after_a_queue(lag, calm, awareness, expected):
    rig = suspecting()
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 0.3)
    rig.learn(a_node(TARGET, 1), 0.3 + lag)
    rig.prober.awareness.note(awareness)
    began = 0.3 + lag + calm
    accuse(rig, began, incarnation=1)
    assert rig.status() is Status.SUSPECT
    assert deadline(rig) == pytest.approx(began + expected)


@pytest.mark.parametrize(
    ("lag", "calm", "expected"),
    [
        pytest.param(QUEUE_LAG, 0.9 * EVICTION_MEMORY, SLOW_TIMEOUT, id="soon after a queue"),
        pytest.param(QUEUE_LAG, 1.1 * EVICTION_MEMORY, CONFIG.silent_timeout, id="long after a queue"),
        pytest.param(0.01, 0.1, CONFIG.silent_timeout, id="soon after a pause"),
    ],
)
def test_queue_is_remembered_longer_if_the_node_was_evicted(lag, calm, expected):
    rig = suspecting()
    rig.learn(a_node(TARGET, 0, Status.DEAD), 1.0)
    rig.learn(a_node(TARGET, 1), 2.0)
    accuse(rig, 3.0, incarnation=1)
    rig.detector.on_ack(SUSPECT, Ack(77, 0), 3.3)
    rig.learn(a_node(TARGET, 2), 3.3 + lag)
    began = 3.3 + lag + calm * CONFIG.probe_period
    accuse(rig, began, incarnation=2)
    assert deadline(rig) == pytest.approx(began + expected)


# Whole clusters. Times are in probe periods, so that they apply to each preset.

SETTLED_WAN = Config.wan().but(probe_timeout=0.5)
"""The ack timeout takes minutes to fall to its minimum, and until then hides evictions. These start there."""


def check_queue(cluster, delay, direction="egress"):
    cluster.fill_queue(delay, 12, direction)
    assert cluster.seen.was_suspected
    assert not cluster.seen.evictions
    assert not cluster.seen.busy_nodes
    assert cluster.lose_machine() < LOSS_LIMIT


@pytest.mark.usefixtures("untraced_test")
class TestClusters:
    @pytest.mark.long
    @pytest.mark.parametrize("busy_timeout", [0, 600])
    @pytest.mark.parametrize(("nodes", "delay"), [(2, 2), (3, 1), (3, 3), (8, 2)])
    def test_member_behind_a_queue_stays_until_it_is_lost(self, nodes, delay, busy_timeout):
        for seed in range(2):
            check_queue(Cluster(nodes, seed, SETTLED_LAN.but(busy_timeout=busy_timeout)), delay)

    @pytest.mark.extended
    @pytest.mark.parametrize("config", [SETTLED_LAN, SETTLED_WAN], ids=["lan", "wan"])
    @pytest.mark.parametrize("direction", ["egress", "ingress"])
    @pytest.mark.parametrize(("nodes", "delay"), [(3, 1), (3, 3), (5, 2), (9, 3), (16, 1), (16, 3), (40, 2)])
    def test_queue_is_tolerated_over_the_whole_range(self, nodes, delay, direction, config):
        check_queue(Cluster(nodes, 0, config), delay, direction)

    @pytest.mark.long
    @pytest.mark.parametrize("nodes", [3, 5])
    def test_sudden_bursts_evict_a_member_only_once(self, nodes):
        """The bursts go on for longer than `EVICTION_MEMORY`."""
        cluster = Cluster(nodes, 0)
        egress = cluster.simulation.medium.egress
        evictions = []
        for _ in range(6):
            egress[cluster.member.host] = Line(latency=Constant(2.0))
            cluster.advance(6)
            del egress[cluster.member.host]
            cluster.advance(14)
            evictions.append(cluster.seen.evictions)
        assert evictions[0] == evictions[-1] > 0
        assert cluster.lose_machine() < LOSS_LIMIT

    @pytest.mark.long
    def test_queue_is_tolerated_in_an_old_cluster_with_the_defaults(self):
        cluster = Cluster(4, 0, Config.lan(), age=300)
        check_queue(cluster, 2)

    @pytest.mark.long
    @pytest.mark.parametrize("bandwidth", [8_000, 32_000])
    def test_member_stays_while_an_upload_fills_its_thin_uplink(self, bandwidth):
        """The upload keeps the queue at the size of its window, which grows to 2 s of data."""
        cluster = Cluster(5, 0)
        medium, member = cluster.simulation.medium, cluster.member
        medium.egress[member.host] = Line(latency=Constant(0), bandwidth=bandwidth, queue=3 * bandwidth)
        upload = partial(medium.carry, member.address, address_of(99), bandwidth // 32)
        drained_at = 0.0
        for step in range(120):
            now = cluster.simulation.now
            while drained_at < now + min(2.0, 0.35 + step / 20):
                (drained_at,) = upload(now)
            cluster.advance(0.1)
        assert cluster.seen.was_suspected
        assert not cluster.seen.evictions
        assert not cluster.seen.busy_nodes

    @pytest.mark.long
    @pytest.mark.parametrize("fault", ["lost", "deaf"])
    @pytest.mark.parametrize("before", ["nothing", "cut", "pause", "duplicates", "queue"])
    def test_lost_or_deaf_machine_is_found_promptly(self, before, fault):
        def detection(seed):
            cluster = Cluster(5, seed)
            simulation, member = cluster.simulation, cluster.member
            if before == "cut":
                for other in cluster.others:
                    simulation.medium.cut(other.host, member.host)
                cluster.advance(1)
                simulation.medium.cuts.clear()
            elif before == "pause":
                simulation.pause(member, busy=True)
                cluster.advance(3)
                simulation.resume(member)
            elif before == "duplicates":
                # The copies of its last acks arrive while it is suspected.
                simulation.medium.egress[member.host] = Line(duplication=1, held_back=3)
                cluster.advance(3)
            elif before == "queue":
                cluster.fill_queue(1, 3)
                del simulation.medium.egress[member.host]
                cluster.advance(5)
            cluster.advance(1)
            if fault == "lost":
                return cluster.lose_machine()
            simulation.medium.ingress[member.host] = Line(loss=1)
            return cluster.time_eviction()

        # A deaf member's accusations raise its peers' awareness, so that they remember its queue for longer.
        # In about a quarter of those runs they wait for a slow suspect, and the median needs more seeds.
        seeds = 41 if (before, fault) == ("queue", "deaf") else 3
        times = [detection(seed) for seed in range(seeds)]
        assert median(times) < 3
        assert max(times) < LOSS_LIMIT

    @pytest.mark.long
    def test_ack_at_a_single_node_reaches_all_in_time(self):
        """An ordinary rumour would miss one of nine nodes in about a twentieth of these runs."""
        for seed in range(60):
            assert not evicts_despite_one_ack(Cluster(9, seed, age=1))
