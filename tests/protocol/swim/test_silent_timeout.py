"""A raised `silent_timeout` protects its node by itself, whatever the settings of the peers."""

import random

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.grace import (
    DEFAULT_SILENT_TIMEOUT,
    GRACE_PERIODS,
    encode_silent_timeout,
    rounded_silent_timeout,
)
from gossipgroups.protocol.registers import decode_register
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.suspicion import Suspicion, slow_timeout
from gossipgroups.protocol.versions import PROTOCOL
from gossipgroups.protocol.wire.messages import REFUSED, SILENT
from sims.engine import Simulation, address_of
from tests.support.nodes import an_id

LAN = Config.lan()
TIMEOUT = 10
PATIENT = LAN.but(silent_timeout=TIMEOUT)
SEEDS = [address_of(0)]
long = pytest.mark.long


def test_values_above_the_default_are_advertised_and_rounded_up():
    assert LAN.silent_timeout == DEFAULT_SILENT_TIMEOUT
    assert encode_silent_timeout(LAN.silent_timeout) is None
    for seconds, advertised in [(0.81, 1), (10, 10), (10.1, 11), (3600, 3600), (1e8, GRACE_PERIODS[-1])]:
        assert GRACE_PERIODS[encode_silent_timeout(seconds)] == advertised
    assert [rounded_silent_timeout(seconds) for seconds in (0.2, 10.1, 1e8)] == [0.2, 11, 1e8]


@pytest.mark.parametrize("connections", [0, 3])
@pytest.mark.parametrize(("config", "advertised"), [(LAN, 0), (PATIENT, TIMEOUT)])
def test_register_carries_the_timeout_beside_the_version(config, advertised, connections):
    own = Simulation(0).start(address_of(0), config=config.but(connections=connections)).node.state.own
    received = decode_register(own.become(Status.SUSPECT).packed)
    assert (received.silent_timeout, received.version) == (advertised, PROTOCOL)


@pytest.mark.parametrize(("config", "advertised"), [(PATIENT, 0), (LAN, TIMEOUT), (PATIENT, 1)])
def test_only_a_closed_port_ends_a_suspicion_before_the_longer_of_the_two_timeouts(config, advertised):
    for live in (2, 3, 5, 100):
        suspicion = Suspicion(0, config, 0.0, advertised)
        for accuser in range(min(live - 1, 4)):
            suspicion.confirm(an_id(accuser), SILENT, 0.0)
            assert all(suspicion.deadline(live, healthy) >= TIMEOUT for healthy in range(live - 1))
        assert suspicion.deadline(live, live - 2) == TIMEOUT
        assert suspicion.counts_as_refused_at == TIMEOUT - config.refused_timeout
        for accuser in range(2):
            suspicion.confirm(an_id(accuser), REFUSED, 0.0)
        assert suspicion.deadline(live, live - 2) == config.refused_timeout


def test_restart_of_a_long_suspicion_is_brief():
    """Otherwise a peer that is suspected once a minute would keep a lost machine a member for ever."""
    suspicion = Suspicion(0, LAN.but(silent_timeout=60), 0.0)
    suspicion.extend(60.0)
    assert suspicion.deadline(3, 1) == 60 + slow_timeout(LAN)


class Cluster:
    """The last node has `config`, and its peers have `peers`."""

    def __init__(self, nodes, config=PATIENT, peers=LAN, seed=0):
        self.simulation = Simulation(seed, peers)
        self.peers = [self.simulation.start(address_of(index), seeds=SEEDS) for index in range(nodes - 1)]
        self.member = self.simulation.start(address_of(nodes - 1), seeds=SEEDS, config=config)
        self.simulation.advance(4 + random.Random(seed).random())

    def keeping(self):
        """Return how many peers count the last node as live."""
        return sum(self.member.node.node_id in peer.node.state.live for peer in self.peers)

    def is_evicted_within(self, seconds):
        return self.simulation.advance_until(lambda: self.keeping() < len(self.peers), seconds, every=0.05)

    def is_gone_within(self, seconds):
        return self.simulation.advance_until(lambda: not self.keeping(), seconds, every=0.05)


@pytest.mark.parametrize("peers", [LAN, pytest.param(PATIENT, marks=long)], ids=["default", "patient"])
@pytest.mark.parametrize("nodes", [2, 3, pytest.param(8, marks=long)])
def test_node_outlasts_a_pause_of_its_timeout_and_is_evicted_soon_after_it(nodes, peers):
    cluster = Cluster(nodes, peers=peers)
    cluster.simulation.pause(cluster.member)
    assert not cluster.is_evicted_within(TIMEOUT)
    cluster.simulation.resume(cluster.member)
    assert not cluster.is_evicted_within(5)
    cluster.simulation.crash(cluster.member, silent=True)
    assert cluster.is_gone_within(TIMEOUT + 4)


@pytest.mark.parametrize(("connections", "seconds"), [(3, 0.1), (0, 1.5)])
def test_crash_is_detected_as_quickly_as_by_default(connections, seconds):
    cluster = Cluster(4, PATIENT.but(connections=connections), LAN.but(connections=connections))
    cluster.simulation.crash(cluster.member)
    assert cluster.is_gone_within(seconds)


def test_default_node_beside_a_patient_one_is_found_as_soon_as_usual():
    cluster = Cluster(5)
    lost = cluster.peers.pop()
    cluster.simulation.crash(lost, silent=True)
    cluster.simulation.advance(4)
    assert lost.node.node_id not in cluster.member.node.state.live


def test_patient_nodes_find_a_busy_peer_within_seconds():
    config = LAN.but(silent_timeout=60)
    cluster = Cluster(3, config, config)
    cluster.simulation.pause(cluster.member, busy=True)
    cluster.simulation.advance(5)
    assert all(peer.node.state.live.busy for peer in cluster.peers)


@long
def test_node_that_starts_during_the_pause_adopts_the_suspect():
    """It cannot verify the suspect, but nothing converges until all nodes have the same live set."""
    cluster = Cluster(3, LAN.but(silent_timeout=30))
    late = cluster.simulation.start(address_of(9))
    cluster.simulation.pause(cluster.member)
    assert not cluster.is_evicted_within(12)
    cluster.simulation.start(address_of(10), seeds=[late.address])
    cluster.simulation.advance(1)
    late.node.seek(tuple(SEEDS), late.clock.read(cluster.simulation.now))
    assert not cluster.is_evicted_within(16)
    assert late.node.state.live.digest == cluster.peers[0].node.state.live.digest
