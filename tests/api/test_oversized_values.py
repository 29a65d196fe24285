"""Huge arguments raise a short `GossipError` without being expanded."""

import json
import subprocess
import sys
import tracemalloc
from collections import OrderedDict
from types import SimpleNamespace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups import Config, GossipError, InvalidValue, LimitExceeded, get_coordinator
from gossipgroups.errors import MAX_REPR_LENGTH, shortened
from gossipgroups.protocol.ids import check_name
from gossipgroups.protocol.registers import MAX_CAPABILITIES, encode_capabilities
from tests.support.waiting import LIMIT


def nested(wrap, depth):
    value = None
    for _ in range(depth):
        value = wrap(value)
    return value


def shared_lists():
    # Large enough to detect expansion, but a regression fails the test instead of exhausting memory.
    return nested(lambda value: [value] * 10, 7)


HUGE = {
    "integer": lambda: 10**5000,
    "integer key": lambda: {-(10**5000): 1},
    "shared lists": shared_lists,
    "shared tuples": lambda: nested(lambda value: (value, value), 22),
    "dict subclass": lambda: OrderedDict(key=shared_lists()),
    "shared strings": lambda: ["x" * 10_000] * 1000,
    "bytes": lambda: bytes(10**7),
    "memoryview": lambda: memoryview(bytes(10**7)).cast("B", (1, 10**7)),
    "extension": lambda: msgpack.ExtType(1, bytes(10**7)),
    "deep": lambda: nested(lambda value: [value], 2000),
}


def assert_refused_cheaply(call, value):
    tracemalloc.start()
    try:
        with pytest.raises(GossipError) as caught:
            call(value)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 3_000_000
    assert len(str(caught.value)) < 400


@pytest.mark.long
@pytest.mark.parametrize("kind", HUGE)
def test_huge_capabilities_are_refused_without_expansion(kind):
    assert_refused_cheaply(encode_capabilities, HUGE[kind]())


def test_unsupported_objects_are_refused_without_their_repr():
    assert_refused_cheaply(encode_capabilities, [SimpleNamespace(field=shared_lists())])


@pytest.mark.parametrize("kind", HUGE)
def test_huge_settings_are_quoted_without_expansion(kind):
    assert_refused_cheaply(lambda value: Config(fanout=value), HUGE[kind]())


def test_unencodable_name_is_truncated_in_the_error():
    with pytest.raises(InvalidValue) as caught:
        check_name("group id", "\ud800" * 10_000)
    assert len(str(caught.value)) < MAX_REPR_LENGTH


@pytest.mark.parametrize("value", [True, -1, 2**70, "text", b"bytes", [1, (2,)], {"a": None}])
def test_small_values_are_quoted_in_full(value):
    assert shortened(value) == repr(value)


@pytest.mark.long
@given(
    st.recursive(
        st.sampled_from([None, True, -(2**63), 2**64 - 1, 0.5, bytes(200), bytearray(3), memoryview(b"a")])
        | st.sampled_from([msgpack.Timestamp(1), msgpack.ExtType(1, b"a")])
        | st.text(),
        lambda values: st.lists(values) | st.dictionaries(st.text(), values) | values.map(lambda v: (v, v)),
        max_leaves=10,
    )
)
def test_capabilities_are_accepted_iff_their_encoding_fits(value):
    packed = msgpack.packb(value)
    if len(packed) <= MAX_CAPABILITIES:
        assert encode_capabilities(value) == packed
    else:
        with pytest.raises(LimitExceeded) as caught:
            encode_capabilities(value)
        assert MAX_CAPABILITIES < caught.value.size <= len(packed)


@pytest.mark.long
def test_node_command_continues_after_oversized_capabilities():
    values = ["9" * 5000, "9" * 4000, "[" * 5000 + "]" * 5000, json.dumps("x" * 20_000), "1"]
    process = subprocess.run(
        [sys.executable, "-m", "gossipgroups.cli", "node", "--alone", "--stdin", "--json"],
        input="".join(f"join workers {value}\n" for value in values),
        capture_output=True,
        text=True,
        timeout=LIMIT,
        check=True,
    )
    lines = process.stdout.splitlines()
    events = [json.loads(line)["event"] for line in lines]
    assert (events.count("OperationFailed"), events.count("OperationDone")) == (4, 1)
    assert max(map(len, lines)) < 1000


@pytest.mark.parametrize("argument", ["config", "lease"])
def test_huge_coordinator_arguments_are_quoted_without_expansion(argument):
    with pytest.raises(InvalidValue, match=argument):
        get_coordinator("gossip://", "a", **{argument: 10**5000})
