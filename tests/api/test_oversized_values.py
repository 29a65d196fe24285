"""Huge arguments raise a short `GossipError` without being expanded."""

import json
import subprocess
import sys
import tracemalloc
from collections import OrderedDict
from itertools import repeat
from types import SimpleNamespace

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups import (
    Config,
    GossipError,
    InvalidValue,
    KeySet,
    LimitExceeded,
    get_coordinator,
    open_coordinator,
)
from gossipgroups.errors import MAX_REPR_LENGTH, shortened
from gossipgroups.protocol.ids import check_name
from gossipgroups.protocol.registers import MAX_CAPABILITIES, encode_capabilities
from gossipgroups.settings.precedence import resolve_settings
from gossipgroups.testing import SimulatedNetwork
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


@pytest.mark.parametrize(
    ("url", "arguments", "message"),
    [
        (None, {"seeds": repeat("127.0.0.1:1")}, "'seeds' has 8193 entries or more, the limit is 8192"),
        (None, {"seeds": repeat("")}, "'seeds' has 8193 entries or more"),
        (None, {"seeds": "127.0.0.1:1," * 9000}, "'seeds' has 9000 entries or more"),
        (None, {"seeds": "a" * 1_000_001}, "'seeds' has 1000001 characters, the limit is 1000000"),
        (None, {"bind": "a" * 65_537}, "the bind address has 65537 characters"),
        pytest.param(
            "gossip:///" + "a" * 65_527, {}, "the URL has 65537 characters, the limit is 65536", id="URL"
        ),
    ],
)
def test_endless_or_huge_settings_are_refused(url, arguments, message):
    with pytest.raises(LimitExceeded, match=message):
        resolve_settings(url, arguments)


def test_endless_key_set_is_refused_and_changes_nothing():
    keys = KeySet(["acme"])
    with pytest.raises(LimitExceeded, match="the limit is 1000000"):
        keys.replace(repeat("globex"))
    assert list(keys) == ["acme"]


async def test_node_beyond_the_limit_is_refused_until_another_has_left(monkeypatch, autojump_clock):
    monkeypatch.setattr("gossipgroups.runtime.joining.MAX_LIVE", 2)

    def open_node(name):
        return open_coordinator(name, bind="0.0.0.0:7946" if name == "seed" else "0.0.0.0:0", seeds=["a"])

    async def program():
        async with open_node("seed") as seed:
            async with open_node("second"):
                with pytest.raises(LimitExceeded, match="has 3 live nodes, the limit is 2"):
                    async with open_node("third"):
                        pass
                assert [node.name for node in seed.nodes() if node.status.live] == ["second", "seed"]
            async with open_node("third"):
                pass

    with SimulatedNetwork(hosts=["a"]) as network:
        await network.run("a", program)
