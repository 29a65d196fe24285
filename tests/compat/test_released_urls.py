"""URL options and environment variables that worked with the last release must keep working.

Unknown variables and tooz options are ignored, so a removed one would go unnoticed. Each setting is therefore
tested with a valid value and with an invalid one, which must be rejected.
"""

import os

import pytest

import gossipgroups

URL = "gossip://127.0.0.1:7946,[::1]:7946/blue"
OPTIONS = (
    "bind=127.0.0.1:0",
    "advertise=192.0.2.1:7946",
    "preset=local",
    "preset=lan",
    "preset=wan",
    "join_timeout=0.5",
    "keys=env:CLUSTER_KEY",
    *(f"start_alone={value}" for value in ("yes", "no", "true", "false", "on", "off", "1", "0")),
    # The shared value syntax, and every field of Config.
    "bind=:7946",
    "preset=WAN",
    "start_alone=Yes",
    "local_socket=off",
    *(f"join_timeout={value}" for value in ("500us", "500ms", "30s", "2m", "1h30m", "1d")),
    "silent_timeout=800ms",
    "probe_period=1",
    "probe_timeout=0.5",
    "probe_timeout_min=0.1",
    "indirect_probes=3",
    "awareness_limit=8",
    "suspicion_multiplier=4",
    "suspicion_max_factor=6",
    "confirmations=2",
    "refused_timeout=0.1",
    "silent_timeout=0.8",
    "busy_timeout=60",
    "connections=3",
    "listener_port=0",
    "local_socket=1",
    "gossip_interval=0.2",
    "fanout=3",
    "retransmit_multiplier=4",
    "news_rate=400",
    "settle_pace=0.005",
    "settle_retry=0.05",
    "settle_together=8",
    "convergence_deadline=10",
    "repair_rate=5",
    "repair_datagrams=32",
    "join_retry=0.25",
    "seed_interval=5",
    "reach_interval=1",
    "leave_timeout=2",
    "drain_timeout=10",
    "stall_tolerance=0.05",
    "forget_after=86400",
    "return_timeout=6",
    "doubt_timeout=0",
    "doubt_timeout=2m",
    "keys=plain",
)
TOOZ_URL = "gossip://[::1]:7946,127.0.0.1:7946/blue"
"""tooz parses URLs with urllib, which rejects a bracketed host after another host."""
TOOZ_OPTIONS = (*OPTIONS, "timeout=5", "leader=none", "leader=advisory", "locks=file:///var/lock/blue")


@pytest.fixture(autouse=True)
def _key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CLUSTER_KEY", gossipgroups.Key.generate(os.urandom).text)


@pytest.mark.parametrize("option", OPTIONS)
def test_released_options_are_read(option: str) -> None:
    gossipgroups.get_coordinator(f"{URL}?{option}", "a")
    with pytest.raises(gossipgroups.InvalidValue):
        gossipgroups.get_coordinator(f"{URL}?{option.partition('=')[0]}=wrong!", "a")


@pytest.mark.parametrize("option", TOOZ_OPTIONS)
def test_released_options_are_read_by_tooz(option: str) -> None:
    tooz = pytest.importorskip("tooz", reason="the extra 'tooz' is not installed")
    from tooz import coordination

    coordination.get_coordinator(f"{TOOZ_URL}?{option}", b"a")
    with pytest.raises(tooz.ToozError):
        coordination.get_coordinator(f"{TOOZ_URL}?{option.partition('=')[0]}=wrong!", b"a")


@pytest.mark.parametrize("seed", ["seed.example.com", "_gossip._udp.example.com", "_gossip._udp.local"])
def test_released_forms_of_seeds_are_accepted(seed):
    gossipgroups.get_coordinator(f"gossip://{seed}/blue", "a")  # resolves nothing until it is started


@pytest.mark.parametrize(
    ("variable", "valid", "invalid"),
    [
        ("GOSSIPGROUPS_SEEDS", "127.0.0.1, 127.0.0.1:7947,", "wrong!"),
        ("GOSSIPGROUPS_BIND", ":7946", "wrong!"),
        ("GOSSIPGROUPS_CLUSTER", "blue", "x" * 256),
        ("GOSSIPGROUPS_KEYS", "env:CLUSTER_KEY", "wrong!"),
        ("GOSSIPGROUPS_ADVERTISE", "192.0.2.1", "wrong!"),
        ("GOSSIPGROUPS_PRESET", "wan", "wrong!"),
        ("GOSSIPGROUPS_JOIN_TIMEOUT", "30s", "wrong!"),
        ("GOSSIPGROUPS_START_ALONE", "yes", "wrong!"),
        ("GOSSIPGROUPS_DRAIN_TIMEOUT", "30s", "wrong!"),
    ],
    ids=["seeds", "bind", "cluster", "keys", "advertise", "preset", "join timeout", "start alone", "field"],
)
def test_released_variables_are_read(variable, valid, invalid, monkeypatch):
    monkeypatch.setenv(variable, valid)
    gossipgroups.get_coordinator()
    monkeypatch.setenv(variable, invalid)
    with pytest.raises(gossipgroups.InvalidValue):
        gossipgroups.get_coordinator()
