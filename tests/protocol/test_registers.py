"""Registers: canonical encoding, a total order per key, and strict decoding."""

import dataclasses
from itertools import pairwise
from typing import Any

import msgpack
import msgpack.fallback
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.errors import BadPacket, InvalidValue, LimitExceeded
from gossipgroups.protocol.ids import MAX_NAME, WILDCARD_ID, Address
from gossipgroups.protocol.registers import (
    MAX_CAPABILITIES,
    MAX_COUNTER,
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    Register,
    decode_capabilities,
    decode_register,
    encode_capabilities,
    hash_bytes,
    successor,
)
from gossipgroups.protocol.status import Status
from tests.support.nodes import NOTHING, a_node, a_record, an_id, registers

counters = st.integers(0, MAX_COUNTER)
ids = st.binary(min_size=8, max_size=8)
names = st.binary(min_size=1, max_size=MAX_NAME).map(lambda name: name.decode("utf-8", "surrogateescape"))
ports = st.integers(0, 65535)
addresses = st.builds(Address, st.ip_addresses().map(lambda ip: ip.compressed), ports)
node_ids = ids.filter(lambda node_id: node_id != WILDCARD_ID)
any_register: st.SearchStrategy[Register] = st.one_of(
    st.builds(
        NodeRegister, node_ids, counters, st.sampled_from(Status), addresses, names, st.integers(0, 255)
    ),
    st.builds(GroupRegister, names, counters),
    st.builds(
        MembershipRegister,
        names,
        names,
        counters,
        ids,
        counters,
        st.none() | st.binary(max_size=MAX_CAPABILITIES),
    ),
)


@given(any_register)
def test_register_round_trips(register: Register) -> None:
    decoded = decode_register(register.packed)
    assert decoded is not None
    assert decoded == register
    assert dataclasses.astuple(decoded) == dataclasses.astuple(register)
    assert decoded.hash == register.hash == hash_bytes(register.packed)
    assert hash(decoded) == hash(register)


@given(st.binary(max_size=80) | any_register.map(lambda register: register.packed), st.data())
def test_decoder_accepts_only_canonical_encodings(packed: bytes, data: st.DataObject) -> None:
    if packed:
        at = data.draw(st.integers(0, len(packed) - 1))
        packed = packed[:at] + data.draw(st.binary(max_size=2)) + packed[at + data.draw(st.integers(0, 2)) :]
    try:
        register = decode_register(packed)
    except BadPacket:
        return
    if register is not None:
        assert register.packed == packed


@given(registers, registers)
def test_ranks_are_totally_ordered_per_key(one: Register, other: Register) -> None:
    if one.key != other.key:
        assert one != other
        return
    ranks: Any = (one.rank, other.rank)
    assert (ranks[0] < ranks[1]) + (ranks[0] > ranks[1]) + (one == other) == 1


def test_node_registers_rank_by_incarnation_then_status() -> None:
    ordered = [a_node(1, incarnation, status) for incarnation in (0, 1) for status in sorted(Status)]
    assert all(lower.rank < higher.rank for lower, higher in pairwise(ordered))


def test_membership_records_rank_by_clock_then_node_id() -> None:
    first = a_record("g", "a", 9, clock=1)
    assert a_record("g", "a", 1, clock=2).rank > first.rank > a_record("g", "a", 8, clock=1).rank
    # A later epoch wins regardless of the clock, because it invalidates the earlier record.
    assert a_record("g", "a", 1, clock=1, epoch=3).rank > first.rank
    # If two writes share a clock and node id, the encoding breaks the tie deterministically.
    assert a_record("g", "a", 9, capabilities=b"\x01").rank != first.rank


def test_registers_are_immutable_and_compare_by_value() -> None:
    register = GroupRegister("g", 1)
    assert register == GroupRegister("g", 1)
    assert register != GroupRegister("g", 2)
    assert register != register.packed
    assert len({register, GroupRegister("g", 1), decode_register(register.packed)}) == 1
    with pytest.raises(dataclasses.FrozenInstanceError):
        register.epoch = 3  # type: ignore[misc]


def test_status_transition_changes_only_status_and_incarnation() -> None:
    node = a_node(1, 4)
    assert node.become(Status.DEAD) == a_node(1, 4, Status.DEAD)
    assert node.become(Status.ALIVE, 7) == a_node(1, 7)


def _packed(*values: Any) -> bytes:
    return msgpack.packb(values)  # type: ignore[no-any-return]


NODE = (0, an_id(1), 0, 0, bytes(6), b"n", 0x11)
RECORD = (2, b"g", b"a", 1, an_id(1), 1, NOTHING)


def _with(values: tuple[Any, ...], index: int, value: Any) -> bytes:
    return _packed(*values[:index], value, *values[index + 1 :])


def test_unmodified_templates_are_well_formed() -> None:
    assert isinstance(decode_register(_packed(*NODE)), NodeRegister)
    assert isinstance(decode_register(_packed(1, b"g", 1)), GroupRegister)
    assert isinstance(decode_register(_packed(*RECORD)), MembershipRegister)


@pytest.mark.parametrize(
    ("packed", "reason"),
    [
        (b"", "encoding"),
        (_packed(1, b"g", 1)[:-1], "encoding"),
        (_packed(1, b"g", 1) + b"\x00", "encoding"),
        (b"\xc1", "encoding"),
        (_packed(1, msgpack.ExtType(5, b"x"), 1), "encoding"),
        (_packed(1, {1: 2}, 1), "encoding"),
        (b"\x93\x01\xa1\xff\x01", "encoding"),
        (_packed(), "shape"),
        (msgpack.packb({b"g": 1}), "encoding"),
        (msgpack.packb(7), "shape"),
        (_packed(True, b"g", 1), "shape"),
        (_packed(b"g", 1), "shape"),
        (_packed(1, b"g"), "shape"),
        (_packed(1, b"g", 1, 1), "shape"),
        (_packed(1, "g", 1), "encoding"),
        (_packed(1, b"", 1), "name"),
        (_packed(1, bytes(MAX_NAME + 1), 1), "name"),
        (_packed(1, b"g", True), "counter"),
        (_packed(1, b"g", 1.0), "counter"),
        (_packed(1, b"g", -1), "counter"),
        (_packed(1, b"g", MAX_COUNTER + 1), "counter"),
        (b"\x93\x01\xc4\x01g\xcc\x01", "canonical"),
        (b"\x93\x01\xc5\x00\x01g\x01", "canonical"),
        (b"\xdc\x00\x03\x01\xc4\x01g\x01", "canonical"),
        (_with(NODE, 1, bytes(7)), "node id"),
        (_with(NODE, 1, 12345678), "node id"),
        (_with(NODE, 3, 4), "status"),
        (_with(NODE, 3, False), "status"),
        (_with(NODE, 4, bytes(5)), "address"),
        (_with(NODE, 4, 1270), "address"),
        (_with(NODE, 6, 256), "protocols"),
        (_with(NODE, 6, None), "protocols"),
        (_with(RECORD, 6, bytes(MAX_CAPABILITIES + 1)), "capabilities"),
        (_with(RECORD, 6, 7), "capabilities"),
        (_with(RECORD, 6, [1]), "capabilities"),
        (_with(RECORD, 4, None), "node id"),
    ],
)
def test_malformed_register_is_rejected_with_reason(packed: bytes, reason: str) -> None:
    with pytest.raises(BadPacket, match=reason):
        decode_register(packed)


@pytest.mark.parametrize("value", [None, 1, -1.5, "é", b"\xff", [1, [2, {}]], {"slots": 4, 7: None}])
def test_capabilities_round_trip_as_fresh_copies(value: object) -> None:
    packed = encode_capabilities(value)
    assert decode_capabilities(packed) == value
    if isinstance(value, list | dict):
        assert decode_capabilities(packed) is not decode_capabilities(packed)


@pytest.mark.parametrize("fields", [(), (b"g", 1), ([[1]], None, -5, True)])
def test_unknown_register_kind_is_ignored(fields: tuple[Any, ...]) -> None:
    assert decode_register(_packed(3, *fields)) is None
    assert decode_register(_packed(-1, *fields)) is None


def test_counters_increment_up_to_limit() -> None:
    assert successor(0, "the epoch") == 1
    assert successor(MAX_COUNTER - 1, "the epoch") == MAX_COUNTER
    with pytest.raises(LimitExceeded, match="the epoch has"):
        successor(MAX_COUNTER, "the epoch")


def test_capabilities_size_limit_is_exact() -> None:
    assert len(encode_capabilities(bytes(MAX_CAPABILITIES - 3))) == MAX_CAPABILITIES
    with pytest.raises(LimitExceeded) as caught:
        encode_capabilities(bytes(MAX_CAPABILITIES - 2))
    assert (caught.value.size, caught.value.limit) == (MAX_CAPABILITIES + 1, MAX_CAPABILITIES)


@pytest.mark.parametrize("value", [object(), {1, 2}, 2**70, "\ud800", [object()]])
def test_unserialisable_capabilities_are_rejected(value: object) -> None:
    with pytest.raises(InvalidValue, match="cannot be encoded"):
        encode_capabilities(value)


def test_cyclic_capabilities_are_rejected() -> None:
    cyclic: list[object] = []
    cyclic.append(cyclic)
    with pytest.raises(InvalidValue, match="cannot be encoded"):
        encode_capabilities(cyclic)


def test_error_message_truncates_large_capabilities(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(InvalidValue) as caught:
        encode_capabilities({"text": "x" * 10**6, "odd": object()})
    assert len(str(caught.value)) < 500
    monkeypatch.setattr(msgpack, "packb", msgpack.fallback.Packer().pack)  # pure-Python msgpack
    cyclic: list[object] = []
    cyclic.append(cyclic)
    with pytest.raises(InvalidValue, match="cannot be encoded") as caught:
        encode_capabilities(cyclic)
    assert len(str(caught.value)) < 500


def test_capabilities_that_cannot_round_trip_are_rejected() -> None:
    with pytest.raises(InvalidValue):
        encode_capabilities({(1, 2): 3})


@pytest.mark.parametrize("packed", [b"", b"\xc1", b"\x92\x01", b"\x01\x01", b"\xa1\xff"])
def test_undecodable_remote_capabilities_are_returned_as_bytes(packed: bytes) -> None:
    assert decode_capabilities(packed) == packed


def test_register_of_the_wildcard_id_is_rejected():
    with pytest.raises(BadPacket, match="register node id"):
        decode_register(dataclasses.replace(a_node(1), node_id=WILDCARD_ID).packed)


@pytest.mark.parametrize("key_ids", [b"\x01", bytes(100), 7])
def test_register_with_malformed_key_ids_is_rejected(key_ids):
    with pytest.raises(BadPacket, match="register keys"):
        decode_register(dataclasses.replace(a_node(1), key_ids=key_ids).packed)


@pytest.mark.parametrize(
    "value", [[[bytes(1000)] * 100] * 100, memoryview(bytes(10**7))], ids=["shared lists", "memoryview"]
)
def test_huge_capabilities_are_refused_before_they_are_encoded(value):
    with pytest.raises(LimitExceeded, match="bytes or more"):
        encode_capabilities(value)
