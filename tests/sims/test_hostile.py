"""Small-scale tests of the attack harness, including its ability to detect vulnerable nodes.

The tests assert on counts and on the record of results, never on durations.
"""

import random
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from gossipgroups.config import DATAGRAM_BYTES
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.seal import TaggedSeal, make_seal
from sims.hostile import measure
from sims.hostile.figures import AttackResult, Churn, Figure, Skipped
from sims.hostile.options import Options, parse
from sims.hostile.packets import PacketBuilder, flood_of
from sims.hostile.recorder import Recorder
from sims.hostile.replays import Replayer
from sims.hostile.report import rows
from sims.hostile.scene import Source
from sims.hostile.wire import Recorded, packet, udp
from sims.processes.group import NAMES
from sims.processes.namespaces import unavailable_reason
from tests.support.nodes import an_address, an_id

SMALL = Options(preset="local", seconds=0.6, rate=500, bound=60, limit=10)
KEY = Key(bytes(range(32)))


async def attack(*names: str, keyed: bool, prefix: tuple[str, ...] = ()) -> dict[str, Figure]:
    """Run the attacks and return their results, with the encryption prefix removed from each label."""
    found = await measure.measure_hostile(SMALL, lambda text: None, keyed=keyed, names=names, prefix=prefix)
    label = "with keys: " if keyed else "without keys: "
    assert list(found) == [label + name for name in ("before", *names, "meanwhile")]
    return {name.removeprefix(label): figure for name, figure in found.items()}


def assault(figure: Figure) -> AttackResult:
    assert isinstance(figure, AttackResult)
    return figure


def faulty(tmp_path: Path, patch: str) -> tuple[str, ...]:
    """Return a command prefix that starts a worker with `patch` applied."""
    path = tmp_path / "faulty.py"
    path.write_text(
        "import runpy, sys\n"
        "from gossipgroups.protocol.receiving.filter import DatagramFilter\n"
        "from gossipgroups.protocol.wire.outbox import Outbox\n"
        "from gossipgroups.protocol.wire.window import Window\n"
        f"{patch}\n"
        "sys.argv = ['worker', *sys.argv[-2:]]\n"
        "runpy.run_module('sims.processes.worker', run_name='__main__')\n"
    )
    return sys.executable, str(path)


@pytest.fixture
def _no_network(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(measure, "unavailable_reason", lambda: "pretended")


@pytest.fixture
def _few_kills(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(measure, "BASELINE_KILLS", 1)


pytestmark = pytest.mark.usefixtures("_few_kills")


@pytest.mark.extended
async def test_unencrypted_cluster_withstands_attacks() -> None:
    found = await attack("flood, tiny", "questions", "forged source", "replays", keyed=False)
    questions, replays, life = assault(found["questions"]), assault(found["replays"]), found["meanwhile"]
    assert questions.sound, questions.broken
    assert 0 < questions.returned < questions.sent
    assert 0 < questions.returned_bytes <= questions.sent_bytes
    assert questions.refused["unproved"] > 0
    assert replays.sound, replays.broken
    assert {"replayed", "for another", "own datagram"} <= replays.refused.keys()
    flood = assault(found["flood, tiny"])
    assert flood.returned == 0 < flood.refused["size"] < flood.sent
    assert isinstance(life, Churn)
    assert life.kill.count == 4 - (unavailable_reason() is not None)
    assert life.join.count == life.leave.count > 0
    assert life.join.missed == life.leave.missed == life.kill.missed == life.failures == 0
    if unavailable_reason() is None:
        forged = assault(found["forged source"])
        assert forged.sound, forged.broken
        assert 0 < forged.returned_bytes <= forged.sent_bytes
        assert replays.refused["replayed"] > 0


@pytest.mark.long
@pytest.mark.usefixtures("_no_network")
@pytest.mark.harness
async def test_relay_records_traffic_when_namespaces_are_unavailable() -> None:
    found = await attack("misshapen", "forged source", "connections", "replays", keyed=True)
    malformed, replays = assault(found["misshapen"]), assault(found["replays"])
    assert malformed.sound, malformed.broken
    assert malformed.returned == 0
    assert found["forged source"] == Skipped("pretended")
    connections = assault(found["connections"])
    assert connections.sound, connections.broken
    assert connections.returned_bytes == 0 < connections.sent_bytes
    assert replays.sound, replays.broken
    assert {"for another", "own datagram"} <= replays.refused.keys()
    # A relayed datagram has the wrong source address, so its original may have been rejected too.
    assert {"replayed", "elsewhere"} & replays.refused.keys()


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.usefixtures("_no_network")
async def test_node_that_accepts_replays_is_detected(tmp_path: Path) -> None:
    patch = "\n".join(
        (
            "Window.has_seen = lambda *arguments: False",
            "Window.accept = DatagramFilter._is_original = lambda *arguments: True",
        )
    )
    prefix = faulty(tmp_path, patch)
    replays = assault((await attack("replays", keyed=True, prefix=prefix))["replays"])
    assert any(" accepted " in message for message in replays.broken), replays.broken
    assert not replays.sound


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.usefixtures("_no_network")
async def test_node_that_amplifies_traffic_is_detected(tmp_path: Path) -> None:
    patch = "\n".join(
        ("DatagramFilter._needs_proof = lambda *arguments: False", "Outbox.limit = lambda *arguments: None")
    )
    questions = assault((await attack("questions", keyed=False, prefix=faulty(tmp_path, patch)))["questions"])
    assert any("bytes and got" in message for message in questions.broken), questions.broken


# Packet builders.


def test_malformed_datagrams_are_always_rejected() -> None:
    for key in (None, KEY):
        ring = None if key is None else KeyRing([key])
        builder, seal = PacketBuilder("c", key, random.Random(1)), make_seal("c", ring, bytes)
        reasons = set()
        for _ in range(300):
            with pytest.raises(BadPacket) as refusal:
                unpack_payload(seal.open(builder.malformed(an_id(1)))[1])
            reasons.add(refusal.value.reason)
        assert {"size", "version"} < reasons


def test_attacker_requests_decode_only_without_encryption() -> None:
    others = [an_id(number) for number in range(5)]
    plain = PacketBuilder("c", None, random.Random(1))
    keyed, seal = PacketBuilder("c", KEY, random.Random(1)), make_seal("c", KeyRing([KEY]), bytes)
    reasons = set()
    for _ in range(300):
        for sections in (plain.repair(), plain.request(an_address(1), others, bytes(8))):
            datagram = plain.write(an_id(1), sections)
            assert len(datagram) <= DATAGRAM_BYTES
            assert unpack_payload(TaggedSeal("c").open(datagram)[1]) == sections
            with pytest.raises(BadPacket) as refusal:
                seal.open(keyed.write(an_id(1), sections))
            reasons.add(refusal.value.reason)
    assert reasons == {"not sealed", "unknown key", "forged"}


def test_flood_datagrams_have_the_requested_size() -> None:
    rng = random.Random(1)
    for size in (24, DATAGRAM_BYTES):
        assert {len(flood_of(size, KEY, rng)) for _ in range(100)} == {size}


def test_raw_packet_carries_the_requested_source_address() -> None:
    forged = packet(Address("10.0.0.1", 5353), Address("10.0.0.2", 7946), b"x")
    assert (forged[12:16], forged[16:20]) == (bytes((10, 0, 0, 1)), bytes((10, 0, 0, 2)))
    assert forged[20:28] == bytes.fromhex("14e9 1f0a 0009 0000")
    assert forged[28:] == b"x"


def test_source_counts_sent_and_received_traffic() -> None:
    here, there = (udp(None, Address("127.0.0.1", 0)) for _ in range(2))
    with there:
        source = Source(here, Address(*here.getsockname()), None)
        assert source.send(b"four", Address(*there.getsockname()))
        there.sendto(b"seven..", source.address)
        source.collect()
        assert (source.sent, source.sent_bytes, source.returned, source.returned_bytes) == (1, 4, 1, 7)
        source.close()


def test_violated_limit_is_reported_as_a_failure() -> None:
    figure = AttackResult(1, 60, 1, 61, {"unproved": 1}, ["10.0.0.1:9 sent 60 bytes and got 61"])
    assert not figure.sound
    ((_, value, remark),) = rows({"without keys: questions": figure})
    assert value == "sent 1, 60 bytes  back 1, 61 bytes"
    assert remark == "refused: unproved 1; BROKEN: 10.0.0.1:9 sent 60 bytes and got 61"


def test_hostile_options_set_duration_and_bound() -> None:
    options = parse(["--seconds", "5", "--bound", "2"])
    assert (options.seconds, options.bound) == (5, 2)


def test_invalid_option_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        parse(["--seconds", "0"])
    assert "--seconds must be above 0" in capsys.readouterr().err


def test_misdirected_datagram_is_not_replayed_to_its_intended_receiver() -> None:
    """That would be its first delivery, and the run would report an accepted replay."""
    addresses = {name: an_address(number) for number, name in enumerate(NAMES)}
    sent_to = set()
    scene = Mock(binds=addresses, address=addresses.get, rng=random.Random(0), network=None)
    scene.cluster.worker_of = addresses
    scene.send = lambda source, datagram, name, answered: sent_to.add(name)
    recorder = Recorder(scene)
    recorder.ids["node-2"] = an_id(2)
    datagram = PacketBuilder("cluster", None, random.Random(0)).write(an_id(2), [])
    recorder.take([Recorded(addresses["node-0"], addresses["node-1"], datagram)])
    replayer = Replayer(scene, recorder)
    for _ in range(100):
        replayer.replay_sample()
    assert sent_to == set(NAMES) - {"node-2"}
