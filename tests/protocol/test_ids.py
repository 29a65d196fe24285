"""Canonical encodings and limits of names and addresses."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.errors import InvalidValue, LimitExceeded
from gossipgroups.protocol.ids import (
    MAX_NAME,
    Address,
    check_name,
    decode_name,
    encode_name,
    pack_address,
    unpack_address,
)


@given(st.ip_addresses(), st.integers(0, 65535))
def test_address_round_trips(host: object, port: int) -> None:
    address = Address(str(host), port)
    packed = pack_address(address)
    assert len(packed) in (6, 18)
    assert pack_address(unpack_address(packed)) == packed
    assert unpack_address(packed).port == port


@given(st.binary(min_size=6, max_size=6) | st.binary(min_size=18, max_size=18))
def test_any_bytes_of_valid_length_decode_to_an_address(packed: bytes) -> None:
    assert pack_address(unpack_address(packed)) == packed


def test_address_is_formatted_as_host_and_port() -> None:
    assert str(Address("127.0.0.1", 7946)) == "127.0.0.1:7946"
    assert str(Address("::1", 7946)) == "[::1]:7946"


@pytest.mark.parametrize("host", ["localhost", "", "1.2.3", "::g", "1.2.3.4:5"])
def test_non_numeric_host_is_rejected(host: str) -> None:
    with pytest.raises(InvalidValue, match="not a numeric IP address"):
        pack_address(Address(host, 1))


@pytest.mark.parametrize("port", [-1, 65536])
def test_out_of_range_port_is_rejected(port: int) -> None:
    with pytest.raises(InvalidValue, match=str(port)):
        pack_address(Address("127.0.0.1", port))


@pytest.mark.parametrize("size", [0, 5, 7, 17, 19])
def test_packed_address_of_wrong_length_is_rejected(size: int) -> None:
    with pytest.raises(InvalidValue, match=f"got {size}"):
        unpack_address(bytes(size))


@given(st.binary())
def test_any_bytes_round_trip_as_a_name(packed: bytes) -> None:
    assert encode_name(decode_name(packed)) == packed


@given(st.binary(min_size=1, max_size=MAX_NAME))
def test_bytes_and_str_names_are_equivalent(packed: bytes) -> None:
    name = check_name("group id", packed)
    assert check_name("group id", name) == name
    assert encode_name(name) == packed


@pytest.mark.parametrize("name", ["g" * MAX_NAME, "é" * 127, b"\xff" * MAX_NAME])
def test_maximum_length_names_are_accepted(name: str | bytes) -> None:
    assert len(encode_name(check_name("group id", name))) in (MAX_NAME, MAX_NAME - 1)


@pytest.mark.parametrize("name", ["g" * (MAX_NAME + 1), "é" * 128, b"\xff" * (MAX_NAME + 1)])
def test_overlong_name_error_reports_size(name: str | bytes) -> None:
    with pytest.raises(LimitExceeded, match="group id has 256 bytes, the limit is 255") as caught:
        check_name("group id", name)
    assert (caught.value.what, caught.value.size, caught.value.limit) == ("group id", 256, 255)


@pytest.mark.parametrize("name", ["", b""])
def test_empty_name_is_rejected(name: str | bytes) -> None:
    with pytest.raises(InvalidValue, match="member id is empty"):
        check_name("member id", name)


@pytest.mark.parametrize("name", [None, 7, ["g"]])
def test_non_string_name_is_rejected(name: object) -> None:
    with pytest.raises(InvalidValue, match="must be str or bytes"):
        check_name("member id", name)  # type: ignore[arg-type]


def test_lone_surrogate_is_rejected() -> None:
    with pytest.raises(InvalidValue, match="cannot be encoded"):
        check_name("member id", "\ud800")


def test_surrogate_escapes_are_normalised() -> None:
    # Both spellings encode to the same bytes on the wire, so they must compare equal locally.
    assert check_name("group id", "\udcc3\udca9") == "é"
