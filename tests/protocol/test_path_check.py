"""A download that ends without equal digests first checks that large datagrams arrive."""

from dataclasses import replace

import pytest

from gossipgroups.config import TARGET_DATAGRAM_BYTES, Config
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.joining.catch_up import MAX_CATCH_UP_ROUNDS, CatchUp
from gossipgroups.protocol.joining.download import Download
from gossipgroups.protocol.joining.path_check import MAX_PEERS, PathCheck
from gossipgroups.protocol.joining.phases import StartPhase
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.versions import OLDEST_PROTOCOL
from gossipgroups.protocol.wire.codec import ARRAY_BYTES
from gossipgroups.protocol.wire.outbox import Outbox
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation, address_of
from sims.engine.simulation import CLUSTER
from tests.support.nodes import a_node, a_peer, an_id, replica_of
from tests.support.released_nodes import importer_of, start_released
from tests.support.releases import PREVIOUS_RELEASE

KEYS = KeyRing([Key(bytes(range(32)))])
SEED, OTHER_SEED = an_id(1), an_id(2)


def padding_sent(keys=None, *, is_validated=True):
    outbox = Outbox(an_id(0), make_seal(CLUSTER, keys, bytes))
    if not is_validated:
        outbox.limit(a_peer(1), 100)
    for _ in range(3):
        outbox.answer_with_padding(a_peer(1))
    return [len(datagram) for datagram, _ in outbox.drain(lambda room: [], lambda peer: b"\x90")]


@pytest.mark.parametrize("keys", [None, KEYS], ids=["plain", "encrypted"])
def test_padding_is_one_datagram_of_full_size(keys):
    [size] = padding_sent(keys)
    assert TARGET_DATAGRAM_BYTES - ARRAY_BYTES < size <= TARGET_DATAGRAM_BYTES


def test_unvalidated_address_gets_no_padding():
    assert sum(padding_sent(is_validated=False)) <= 100


def play_rounds(download, peer, rounds, *, is_padded):
    for _ in range(rounds):
        if download.asks_for_padding(peer) and is_padded:
            download.path.on_padding(peer)
        download.on_reply(peer)
        download.on_ack(peer)
        if not download.unserved:
            download.count_reply(peer)


def test_only_rounds_from_a_peer_whose_padding_arrives_end_a_download():
    download = CatchUp(replica_of([a_node(1), a_node(2)]), StartPhase(), Config().repair_datagrams)
    play_rounds(download, SEED, 2 * MAX_CATCH_UP_ROUNDS, is_padded=False)
    assert download.path.loses_large_datagrams
    play_rounds(download, OTHER_SEED, 2, is_padded=True)
    play_rounds(download, SEED, 2 * MAX_CATCH_UP_ROUNDS, is_padded=False)
    assert not download.has_state
    assert not download.path.loses_large_datagrams
    play_rounds(download, OTHER_SEED, 2, is_padded=True)
    assert download.is_complete


def test_outdated_peer_need_not_send_padding():
    path = PathCheck(replica_of([replace(a_node(1), protocols=OLDEST_PROTOCOL - 1), a_node(2)]))
    assert (path.is_doubted(SEED), path.is_doubted(OTHER_SEED)) == (False, True)


def test_peers_are_forgotten_beyond_the_limit():
    path = PathCheck(replica_of([]))
    for number in range(MAX_PEERS + 1):
        path.on_request(an_id(number))
        path.on_padding(an_id(number))
    assert path.is_doubted(an_id(0))
    assert not path.is_doubted(an_id(MAX_PEERS))


@pytest.mark.parametrize(
    ("is_released", "loss"), [(False, 0), (False, 0.2), pytest.param(True, 0, marks=pytest.mark.long)]
)
def test_node_gets_the_state_although_the_digests_never_match(is_released, loss, monkeypatch):
    on_ack = Download.on_ack
    monkeypatch.setattr(Download, "on_ack", lambda self, peer, _, pinged_at: on_ack(self, peer, 1, pinged_at))
    simulation = Simulation(0, line=Line(latency=Constant(0.02), loss=loss))
    if is_released:
        seed = start_released(simulation, PREVIOUS_RELEASE, address_of(0))
        create = importer_of(PREVIOUS_RELEASE)("gossipgroups.protocol.groups.rules").Create
    else:
        seed, create = simulation.start(address_of(0)), Create
    node = simulation.start(address_of(1), seeds=[seed.address]).node
    for number in range(600):
        simulation.submit(seed, create(str(number)))
        simulation.advance(0.05)
        if node.has_state:
            break
    assert node.has_state
    assert not seed.node.stats.refused
    assert not node.start_status.loses_large_datagrams
