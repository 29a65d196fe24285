"""Settings from URLs, arguments and the environment, in the forms in which people write them."""

import os
import pickle
import random
import re
import socket
import subprocess
import sys
from dataclasses import asdict
from urllib.parse import urlencode

import pytest

import gossipgroups as gg
from gossipgroups import Address, Config, InvalidValue, get_coordinator, open_coordinator
from gossipgroups.settings.environment import VARIABLES
from tests.support.waiting import LIMIT, address_of

KEY = gg.Key(random.Random(0).randbytes(32))


@pytest.fixture(autouse=True)
def _clean_environment(monkeypatch):
    for variable in VARIABLES.values():
        monkeypatch.delenv(variable, raising=False)


@pytest.fixture
def key_file(tmp_path):
    gg.KeyFile(tmp_path / "k").write(gg.KeyRing([KEY]))
    return tmp_path / "k"


def settings(*args, **kwargs):
    """Return the settings of a coordinator that is never started."""
    return get_coordinator(*args, **kwargs)._settings


@pytest.mark.parametrize(
    ("typed", "canonical"),
    [
        ("a, b /prod", "a:7946,b:7946/prod"),
        ("a,\n  b,,/prod", "a:7946,b:7946/prod"),
        ("/prod/", "/prod"),
        ("/prod/?preset=WAN", "/prod?preset=wan"),
        ("?join_timeout=1m30s", "?join_timeout=90"),
        ("?bind=:7946", "?bind=0.0.0.0:7946"),
        ("[2001:db8::1]?bind=:7946", "[2001:db8::1]?bind=[::]:7946"),
        ("?bind=::1", "?bind=[::1]:7946"),
        ("?local_socket=False&silent_timeout=1500ms", "?local_socket=0&silent_timeout=1.5"),
    ],
)
def test_url_as_typed_equals_its_canonical_form(typed, canonical):
    assert settings(f"gossip://{typed}") == settings(f"gossip://{canonical}")


def test_url_sets_every_config_field():
    assert settings(f"gossip://?preset=local&{urlencode(asdict(Config.wan()))}").config == Config.wan()


def test_url_fields_apply_to_the_config_argument():
    # probe_timeout=2 would be out of range for the default preset.
    config = settings("gossip://?probe_timeout=2s", config=Config.wan()).config
    assert config == Config.wan().but(probe_timeout=2)


def test_misspelt_config_field_in_url_names_the_closest_match():
    with pytest.raises(InvalidValue, match="did you mean 'listener_port'"):
        get_coordinator("gossip://?listner_port=7946")


@pytest.mark.parametrize(
    "seeds",
    [
        ["10.0.0.1", "[::1]:2"],
        "10.0.0.1, [::1]:2,",
        "10.0.0.1 [::1]:2\r",
        [Address("10.0.0.1", 7946), ("::1", 2), "10.0.0.1:7946"],
        iter(["10.0.0.1,[::1]:2", ""]),
    ],
)
def test_seeds_argument_equals_seeds_in_url(seeds):
    assert settings("gossip://", seeds=seeds) == settings("gossip://10.0.0.1,[::1]:2")


@pytest.mark.parametrize("seeds", ["", " , ", [""]])
def test_blank_seeds_do_not_start_a_new_cluster(seeds):
    with pytest.raises(InvalidValue, match="'seeds' is empty"):
        get_coordinator(seeds=seeds)
    assert settings(seeds=[]).seeds == ()


async def test_trio_arguments_accept_addresses_and_durations():
    async with (
        open_coordinator("a", bind=Address("127.0.0.1", 0), seeds=()) as a,
        open_coordinator("b", seeds=a.node.address, join_timeout="1m", lease="1h") as b,
    ):
        assert {node.name for node in b.nodes()} == {"a", "b"}
        assert (b._handle.settings.join_timeout, b._handle.settings.lease) == (60, 3600)


def test_key_path_expands_home_unless_the_literal_directory_exists(key_file, monkeypatch):
    monkeypatch.setenv("HOME", str(key_file.parent))
    monkeypatch.setenv("USERPROFILE", str(key_file.parent))
    monkeypatch.chdir(key_file.parent)
    assert settings("gossip://?keys=~/k").keys.path == key_file
    (key_file.parent / "~").mkdir()
    assert gg.KeyFile("~/k").path == key_file.parent / "~" / "k"


def test_coordinator_without_url_joins_the_cluster_in_the_environment(key_file, monkeypatch, caplog):
    with get_coordinator(f"gossip:///blue?keys={key_file}", "seed", seeds=()) as seed:
        monkeypatch.setenv("GOSSIPGROUPS_SEEDS", f"{address_of(seed)},\r")
        monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "blue")
        monkeypatch.setenv("GOSSIPGROUPS_KEYS", str(key_file))
        monkeypatch.setenv("GOSSIPGROUPS_BIND", "")
        with get_coordinator() as coordinator:
            coordinator.join_group("workers", create=True).get(LIMIT)
            assert seed.get_members("workers").get(LIMIT) == {get_coordinator().member_id}
            assert coordinator.node.key_ids == (KEY.id,)
    assert "GOSSIPGROUPS_KEYS" not in caplog.text


def test_advertised_address_comes_from_the_environment(monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_ADVERTISE", "127.0.0.9")
    with get_coordinator(seeds=()) as coordinator:
        assert coordinator.node.address.host == "127.0.0.9"


@pytest.mark.parametrize(("name", "value"), [("seeds", ","), ("seeds", '"a"'), ("bind", "a:b"), ("keys", "")])
def test_invalid_variable_is_named(name, value, monkeypatch):
    monkeypatch.setenv(VARIABLES[name], value)
    with pytest.raises(InvalidValue, match=VARIABLES[name]):
        get_coordinator()


def test_default_member_id_uses_the_pid_of_the_starting_process(monkeypatch):
    with monkeypatch.context() as parent:
        parent.setattr(os, "getpid", lambda: 0)
        pickled = pickle.dumps(get_coordinator(seeds=()))
    with pickle.loads(pickled) as coordinator:  # noqa: S301
        assert coordinator.member_id == coordinator.node.name == get_coordinator().member_id
        assert re.fullmatch(f"{socket.gethostname()}-[0-9a-f]{{8}}-{os.getpid()}", coordinator.member_id)


def test_default_member_id_is_the_same_before_the_start_and_after_a_restart():
    coordinator = get_coordinator(seeds=())
    member_id = coordinator.member_id
    for _ in range(2):
        with coordinator:
            assert coordinator.member_id == member_id


@pytest.mark.long
@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_default_member_ids_differ_although_host_name_and_pid_are_equal():
    program = """
import os, random, gossipgroups
os.getpid = lambda: 1
random.seed(0)
print(gossipgroups.get_coordinator().member_id, flush=True)
if child := os.fork():
    os.waitpid(child, 0)
else:
    print(gossipgroups.get_coordinator().member_id)
"""
    output = "".join(subprocess.check_output([sys.executable, "-c", program], text=True) for _ in range(2))
    assert len(set(output.split())) == 4


@pytest.mark.parametrize("seed", range(20))
def test_misplaced_key_is_never_printed(seed, monkeypatch, caplog):
    key = gg.Key(random.Random(seed).randbytes(32)).text
    for argument in ("url", "seeds", "lease", "config"):
        with pytest.raises(InvalidValue, match="literal key") as caught:
            get_coordinator(**{argument: key})
        assert key[:12] not in str(caught.value)
    for name in ("seeds", "bind", "keys"):
        for value in (key, f'"{key}"', f"{key}\r", f":{key}"):
            with monkeypatch.context() as patch, pytest.raises(InvalidValue, match="literal key") as caught:  # noqa: PT012
                patch.setenv(VARIABLES[name], value)
                get_coordinator()
            assert key[:12] not in str(caught.value)
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", f'"{key}"')
    with pytest.raises(InvalidValue, match="literal key") as caught:
        get_coordinator()
    assert key[:12] not in str(caught.value) + caplog.text
