"""Durations, booleans, presets and Config overrides, as people write them."""

import random
from dataclasses import asdict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.keys import Key
from gossipgroups.settings.parsing import (
    CONFIG_FIELDS,
    apply_overrides,
    parse_assignments,
    parse_boolean,
    parse_duration,
    parse_preset,
    parse_timeout,
)


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("30s", 30),
        ("2ms", 0.002),
        ("9ms", 0.009),
        ("110us", 0.00011),
        ("5m", 300),
        ("5 min", 300),
        ("20 sec", 20),
        ("20 Seconds", 20),
        ("1 minute 30 secs", 90),
        ("500 milliseconds", 0.5),
        ("110µs", 0.00011),
        ("2 hours", 7200),
        ("1 day", 86_400),
        ("1h30m", 5400),
        ("1m 0.5s", 60.5),
        ("2d", 172_800),
        (" .5S\r", 0.5),
        ("1.5", 1.5),
        ("1e-3", 0.001),
        ("0", 0),
        (2, 2),
    ],
)
def test_duration_is_converted_to_seconds(text, seconds):
    assert parse_duration(text) == seconds


@pytest.mark.parametrize(
    "text",
    [
        *("", "s", "soon", "-1", "-1s", "1m30", "1,5s", "1.2.3s", "5 years", "nan", "inf", True, None, b"1"),
        *("5 months", "20 secx", "seconds"),
        pytest.param("1" * 100_000 + "x", id="long text"),
        pytest.param(10**5000, id="huge integer"),
    ],
)
def test_invalid_duration_is_rejected(text):
    with pytest.raises(InvalidValue, match=r"--for must be .* 30s"):
        parse_duration(text, "--for")


@given(st.integers(0, 10**9))
def test_milliseconds_equal_the_same_duration_in_seconds(count):
    assert parse_duration(f"{count}ms") == parse_duration(f"{count // 1000}.{count % 1000:03}")


@pytest.mark.parametrize("value", ["0", "0s", 0, -1, "nan"])
def test_timeout_must_be_positive(value):
    with pytest.raises(InvalidValue, match="above 0"):
        parse_timeout(value, "timeout")


def test_booleans_and_presets_ignore_case_and_surrounding_whitespace():
    assert all(parse_boolean(value, "x") is True for value in ("Yes", "TRUE", " on\r", "1", True, 1))
    assert all(parse_boolean(value, "x") is False for value in ("No", "False", "off", "0", False, 0))
    assert parse_preset(" LAN\r") == "lan"


def test_every_field_can_be_overridden_with_text_or_a_typed_value():
    wanted = asdict(Config.wan())
    assert apply_overrides(Config.local(), wanted) == Config.wan()
    assert apply_overrides(Config.local(), {name: str(wanted[name]) for name in wanted}) == Config.wan()


def test_overrides_accept_units_and_booleans():
    overrides = parse_assignments(["fanout=9", "probe_period=2s", "local_socket=False", "fanout = 4"])
    assert apply_overrides(Config(), overrides) == Config(probe_period=2, local_socket=0, fanout=4)


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"probe_perod": "1"}, r"no field 'probe_perod' \(did you mean 'probe_period'\?\)"),
        ({"FAN-OUT": 1}, "did you mean 'fanout'"),
        ({"colour": 1}, "its fields are probe_period, "),
        ({"fanout": "2.5"}, "fanout must be an integer, got '2.5'"),
        ({"fanout": 2.5}, "fanout must be an integer, got 2.5"),
        ({"fanout": "yes"}, "fanout must be an integer"),
        ({"fanout": True}, "fanout must be a number"),
        ({"news_rate": "5m"}, "news_rate must be a number, got '5m'"),
        ({"local_socket": "maybe"}, "local_socket must be 'yes' or 'no'"),
        ({"probe_period": "100ms"}, "must be below probe_period"),
    ],
)
def test_invalid_override_is_explained(overrides, message):
    with pytest.raises(InvalidValue, match=message):
        apply_overrides(Config(), overrides)


def test_errors_hide_a_misplaced_key():
    for seed in range(10):
        key = Key(random.Random(seed).randbytes(32)).text
        for assignment in (key, key.rstrip("="), *(f"{name}={key} {'x' * 99}" for name in CONFIG_FIELDS)):
            with pytest.raises(InvalidValue, match="literal key") as caught:
                apply_overrides(Config(), parse_assignments([assignment]))
            assert key[:12] not in str(caught.value)
