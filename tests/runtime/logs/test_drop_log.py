"""Attribution and rate limiting in the logs of dropped datagrams and exceeded limits."""

import logging

import pytest

from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.wire.header import Header
from gossipgroups.protocol.wire.messages import Nack
from gossipgroups.runtime.logs.drop_log import (
    DROP_ADVICE,
    LOG_BURST,
    LOG_INTERVAL,
    MAX_KNOWN_HOSTS,
    MAX_UNKNOWN_HOSTS,
    PERSISTENT_COUNT,
    DropLog,
)
from gossipgroups.runtime.logs.node_log import LimitLog
from tests.support.nodes import Wire, a_node, a_record, an_address, replica_of, sealed_as

ANONYMOUS_REASONS = ["not sealed", "sealed", "unknown key", "forged", "cluster or checksum", "version"]


class Rig:
    """One node of a three-node cluster, with its drop log."""

    def __init__(self, caplog: pytest.LogCaptureFixture) -> None:
        self.wire = Wire(3)
        self.wire.run(5)
        self.node: Node = self.wire.nodes[0]
        self.other: Node = self.wire.nodes[1]
        self.log = DropLog("us", self.node.state, self.node.stats)
        self._caplog = caplog
        caplog.set_level(logging.WARNING, logger="gossipgroups")

    def drop(self, reason: str, source: Address, datagram: bytes = b"", after: float = 0.0) -> None:
        self.node.stats.refused[reason] += 1
        self.log.report(reason, datagram, source, self.wire.now + after)

    def receive(self, datagram: bytes, source: Address) -> None:
        reason = self.node.receive(datagram, source, self.wire.now)
        if reason is not None:
            self.log.report(reason, datagram, source, self.wire.now)

    def take_lines(self) -> list[str]:
        lines = [record.getMessage() for record in self._caplog.records]
        self._caplog.clear()
        return lines


def _unknown_host(number: int) -> Address:
    return Address(f"192.0.{number // 250}.{number % 250 + 1}", 9)


@pytest.mark.parametrize("reason", ANONYMOUS_REASONS)
def test_flood_from_unknown_hosts_does_not_mask_member(caplog: pytest.LogCaptureFixture, reason: str) -> None:
    rig = Rig(caplog)
    for number in range(2000):
        rig.drop(reason, _unknown_host(number))
    noise = rig.take_lines()
    assert len(noise) <= LOG_BURST + 4
    assert DROP_ADVICE[reason] in noise[0]
    for _ in range(3):
        rig.drop(reason, an_address(1))
    (line,) = rig.take_lines()
    assert f"last from {an_address(1)}: {DROP_ADVICE[reason]}" in line
    assert "dropped 2001 datagram(s)" in line


def test_new_reason_is_logged_despite_rate_limit(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for number in range(2000):
        rig.drop("forged", _unknown_host(number))
    rig.take_lines()
    rig.drop("unknown key", _unknown_host(2))
    assert len(rig.take_lines()) == 1


def test_unknown_host_is_logged_after_rate_limit_refills(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for number in range(50):
        rig.drop("forged", _unknown_host(number))
    rig.take_lines()
    rig.drop("forged", _unknown_host(60))
    assert rig.take_lines() == []
    rig.drop("forged", _unknown_host(60), after=10.0)
    (line,) = rig.take_lines()
    assert str(_unknown_host(60)) in line
    rig.drop("forged", _unknown_host(60), after=30.0)
    assert rig.take_lines() == []


def test_reason_is_logged_at_powers_of_ten(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for _ in range(10_000):
        rig.drop("version", _unknown_host(1))
    assert [line.split()[3] for line in rig.take_lines()] == ["1", "10", "100", "1000", "10000"]


@pytest.mark.parametrize("source", [an_address(1), _unknown_host(1)])
def test_old_incident_does_not_silence_a_new_one(caplog, source):
    rig = Rig(caplog)
    for _ in range(1000):
        rig.drop("unknown key", source)
    rig.take_lines()
    for hour in range(48):
        rig.drop("unknown key", source, after=30 * 86_400 + hour * 3601)
    assert len(rig.take_lines()) == 2


def test_log_volume_is_bounded_for_any_senders(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for number in range(10_000):
        rig.drop("forged", _unknown_host(number))
    assert len(rig.take_lines()) <= LOG_BURST + 5
    for number in range(3, 1503):
        rig.node._merge(a_node(number), rig.wire.now)
    for reason in ANONYMOUS_REASONS:
        for number in range(3, 1503):
            rig.drop(reason, an_address(number))
    assert len(rig.take_lines()) <= MAX_KNOWN_HOSTS + 4 * len(ANONYMOUS_REASONS)


def test_memory_is_bounded_for_senders_that_respect_the_rate_limit(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for number in range(2 * MAX_UNKNOWN_HOSTS):
        for reason in ("forged", "elsewhere"):
            rig.drop(reason, _unknown_host(number), after=number * LOG_INTERVAL)
    assert len(rig.log._logged_unknown) == len(rig.log._elsewhere) == MAX_UNKNOWN_HOSTS


def test_cloned_node_is_identified_despite_other_drops(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    for number in range(200):
        rig.drop("elsewhere", _unknown_host(number))
    original = rig.other
    for number in range(PERSISTENT_COUNT):
        assert rig.take_lines() == [], "the node may simply have moved"
        rig.receive(
            sealed_as(Header(original.node_id, rig.node.node_id, 10**5 + number), Nack(1)), an_address(2)
        )
    (line,) = rig.take_lines()
    assert str(an_address(2)) in line
    assert f"claiming to be node {original.state.own.name!r} ({original.node_id.hex()})" in line


def test_replay_is_logged_only_from_different_address(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    rig.wire.submit(rig.other, Create("g"))
    rig.wire.run(1)
    datagram = rig.wire.last_sent(rig.other, rig.node)
    for _ in range(20):
        rig.receive(datagram, rig.other.state.own.address)
    assert rig.take_lines() == [], "network duplicates must not be logged"
    rig.receive(datagram, an_address(9))
    (line,) = rig.take_lines()
    assert str(an_address(9)) in line
    assert repr(rig.other.state.own.name) in line
    rig.receive(datagram, an_address(9))
    assert rig.take_lines() == []


def test_limit_is_logged_after_all_members_left(caplog: pytest.LogCaptureFixture) -> None:
    replica = replica_of([a_node(1)])
    replica.over_limit["members"] += 1
    replica.last_over_limit["members"] = a_record("g", "one more", 1)
    LimitLog("us").report(replica, 0.0)
    assert "most recently member 'one more' of group 'g'" in caplog.text


def test_limit_is_logged_again_next_day_only_if_hit(caplog):
    replica, log = replica_of([a_node(1)]), LimitLog("us")
    replica.last_over_limit["members"] = a_record("g", "one more", 1)
    for day, count in [(0, 1), (0, 9), (0, 1000), (2, 1000), (30, 1001), (30.5, 1002)]:
        replica.over_limit["members"] = count
        log.report(replica, day * 86_400)
    assert [record.count for record in caplog.records] == [1, 1000, 1001]


def test_benign_reasons_are_not_logged(caplog: pytest.LogCaptureFixture) -> None:
    rig = Rig(caplog)
    assert set(DROP_ADVICE) == {*ANONYMOUS_REASONS, "elsewhere", "replayed"}
    for reason in ("flood", "for another", "unproved", "encoding", "size"):
        rig.drop(reason, an_address(1))
    rig.drop("replayed", an_address(9), b"from an unknown sender")
    assert rig.take_lines() == []
