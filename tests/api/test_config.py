"""Tests for Config validation and presets."""

from dataclasses import FrozenInstanceError, fields

import pytest

from gossipgroups.config import DATAGRAM_BYTES, MAY_BE_ZERO, PRESETS, Config
from gossipgroups.errors import GossipError, InvalidValue
from gossipgroups.settings.precedence import resolve_settings


def test_presets_are_registered_and_default_is_lan() -> None:
    assert {name: make() for name, make in PRESETS.items()} == {
        "local": Config.local(),
        "lan": Config(),
        "wan": Config.wan(),
    }
    assert Config.local().probe_period < Config.lan().probe_period < Config.wan().probe_period
    assert DATAGRAM_BYTES == 1400


@pytest.mark.parametrize("preset", PRESETS)
def test_presets_leave_time_for_refutation_and_indirect_probes(preset: str) -> None:
    config = PRESETS[preset]()
    assert config.probe_timeout < config.probe_period
    assert config.refused_timeout < config.suspicion_multiplier * config.probe_period
    assert config.settle_retry < config.convergence_deadline
    assert config.convergence_deadline < config.forget_after


def test_but_returns_modified_copy_of_frozen_config() -> None:
    config = Config.lan()
    other = config.but(fanout=5, gossip_interval=0.1)
    assert (other.fanout, other.gossip_interval) == (5, 0.1)
    assert config == Config.lan()
    assert other.but(fanout=3, gossip_interval=0.2) == config
    with pytest.raises(FrozenInstanceError):
        config.fanout = 4  # type: ignore[misc]


@pytest.mark.parametrize("value", [-1, float("nan"), float("inf"), 1e9, "1", None, True])
def test_every_field_rejects_invalid_values(value: object) -> None:
    valid = [("local_socket", True), ("doubt_timeout", None), ("doubt_timeout", float("inf"))]
    for field in fields(Config):
        if (field.name, value) not in valid:
            with pytest.raises(InvalidValue, match=f"Config.{field.name} must be"):
                Config.lan().but(**{field.name: value})


def test_local_socket_accepts_booleans() -> None:
    assert repr(Config(local_socket=False)) == repr(Config(local_socket=0))
    assert repr(Config(local_socket=True)) == repr(Config())


def test_an_infinite_doubt_timeout_is_no_limit() -> None:
    assert Config(doubt_timeout=float("inf")).doubt_timeout is None
    with pytest.raises(InvalidValue, match="or None for no limit, got 'forever'"):
        Config().but(doubt_timeout="forever")


def test_only_optional_fields_accept_zero() -> None:
    for field in fields(Config):
        if field.name in MAY_BE_ZERO:
            assert getattr(Config.lan().but(**{field.name: 0}), field.name) == 0
        else:
            with pytest.raises(InvalidValue, match=f"Config.{field.name} must be a number over 0.*, got 0"):
                Config.lan().but(**{field.name: 0})


def test_integer_fields_reject_fractions() -> None:
    with pytest.raises(InvalidValue, match=r"Config\.fanout must be an integer.*, got 2\.5"):
        Config(fanout=2.5)  # type: ignore[arg-type]
    assert Config(probe_period=2).probe_period == 2


@pytest.mark.parametrize("timeout", [1.0, 2.0])
def test_probe_timeout_must_be_below_probe_period(timeout: float) -> None:
    with pytest.raises(InvalidValue, match="probe_timeout"):
        Config(probe_timeout=timeout)


def test_error_lists_unknown_fields() -> None:
    with pytest.raises(InvalidValue, match="no field fan_out, probes"):
        Config.lan().but(fan_out=3, probes=1, fanout=2)
    assert issubclass(InvalidValue, GossipError)


@pytest.mark.parametrize(("value", "expected"), [("no", False), ("True", True), (None, False), (1, True)])
def test_start_alone_argument_accepts_text(value, expected):
    assert resolve_settings(None, {"start_alone": value}).url.start_alone is expected
