"""Options in `gossip://` URLs that worked with any release must keep working.

Unknown options are ignored, so a removed one would go unnoticed. Each is therefore tested with a valid value
and with an invalid one, which must be rejected.
"""

from __future__ import annotations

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
    # Since 1eb9aff.
    *(f"start_alone={value}" for value in ("yes", "no", "true", "false", "on", "off", "1", "0")),
)
TOOZ_URL = "gossip://[::1]:7946,127.0.0.1:7946/blue"
"""tooz parses URLs with urllib, which since Python 3.11.12 rejects a bracketed host after another host."""
TOOZ_OPTIONS = (*OPTIONS, "timeout=5", "leader=none", "leader=advisory")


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
