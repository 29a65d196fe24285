"""Arguments win over the URL, the URL over the environment, and that over the defaults, in every API."""

import os
from dataclasses import asdict
from unittest import mock
from urllib.parse import urlencode

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tooz import coordination

import gossipgroups as gg
from gossipgroups import Config, InvalidValue, get_coordinator, open_coordinator
from gossipgroups.cli.options import node_options
from gossipgroups.settings.precedence import resolve_settings
from gossipgroups.testing import SimulatedNetwork
from tests.support.commands import connection_of

VALUES = {
    "seeds": ("argument:1", "url:1", "variable:1"),
    "cluster": ("argument", "url", "variable"),
    "keys": ("argument.keys", "url.keys", "variable.keys"),
    "bind": ("127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"),
    "advertise": ("127.0.0.2:1", "127.0.0.2:2", "127.0.0.2:3"),
    "preset": ("local", "lan", "wan"),
    "join_timeout": ("1", "5", "3"),
    "start_alone": ("yes", "no", "yes"),
    "fanout": ("7", "3", "9"),
}
"""Each setting's value in each source. Some of the URL's are the defaults, and must win nevertheless."""
subsets = st.sets(st.sampled_from(sorted(VALUES)))


def variables(**values):
    return mock.patch.dict(os.environ, {f"GOSSIPGROUPS_{name.upper()}": values[name] for name in values})


def url_with(seeds="", cluster="", **options):
    return f"gossip://{seeds}/{cluster}?{urlencode(options)}"


def sources(*names):
    """Return the arguments, the URL's settings and the variables that give these settings."""
    return [{name: VALUES[name][rank] for name in chosen} for rank, chosen in enumerate(names)]


@given(subsets, subsets, subsets)
def test_each_setting_comes_from_its_strongest_source(in_arguments, in_url, in_environment):
    arguments, url, environment = sources(in_arguments, in_url, in_environment)
    if "advertise" in environment:
        environment["bind"] = VALUES["bind"][2]  # an advertised port needs a fixed one
    expected = resolve_settings(url_with(**environment | url | arguments), {})
    with variables(**environment):
        resolved = resolve_settings(url_with(**url), arguments)
    assert (resolved.url, resolved.config) == (expected.url, expected.config)


def of_get_coordinator(url, seeds, fanout):
    return get_coordinator(f"{url}&fanout={fanout}", "a", seeds=seeds)._settings


def of_tooz(url, seeds, fanout):
    url = url.replace("url:1", seeds)  # tooz has no argument for the seeds
    return coordination.get_coordinator(url, b"a", fanout=fanout)._coordinator._settings


def of_command(url, seeds, fanout):
    return connection_of(node_options, url, "--seeds", seeds, "--set", f"fanout={fanout}")


@pytest.mark.parametrize("settings_of", [of_get_coordinator, of_tooz, of_command])
def test_every_api_combines_all_sources(settings_of):
    url = "gossip://url:1/url?fanout=5&confirmations=5"
    weaker = {"seeds": "variable:1", "cluster": "variable", "fanout": "4", "confirmations": "4"}
    with variables(**weaker, preset="wan", drain_timeout="1m", join_timeout="9", bind=":7"):
        settings = settings_of(url, "argument:1", 6)
    assert (settings.seeds, settings.cluster) == (("argument:1",), "url")
    assert (settings.bind, settings.join_timeout) == ("0.0.0.0:7", 9)
    assert settings.config == Config.wan().but(fanout=6, confirmations=5, drain_timeout=60)


async def test_open_coordinator_combines_arguments_and_variables(tmp_path):
    gg.KeyFile(tmp_path / "k").write(ring := gg.KeyRing([gg.Key(bytes(32))]))
    async with open_coordinator("seed", cluster="shop", seeds=(), keys=ring) as seed:
        with variables(seeds=str(seed.node.address), cluster="other", keys=str(tmp_path / "k"), fanout="7"):
            async with open_coordinator("worker", cluster="shop", config=Config.local()) as worker:
                assert {node.name for node in worker.nodes()} == {"seed", "worker"}
                assert worker._handle.settings.config == Config.local().but(fanout=7)


def test_variables_set_every_field():
    with variables(**{name: str(value) for name, value in asdict(Config.wan()).items()}):
        assert get_coordinator("gossip://?preset=local")._settings.config == Config.wan()


def test_seeds_from_a_variable_choose_the_bind_address():
    with variables(seeds="192.0.2.1"):
        assert resolve_settings("gossip:///shop", {}).url.bind == "0.0.0.0:0"


@pytest.mark.parametrize("url", [None, "gossip://seed:7946/shop", "gossip://seed?bind=0.0.0.0:0"])
def test_advertised_port_from_a_variable_needs_a_fixed_bound_port(url):
    with variables(advertise="seed:7946"):
        with pytest.raises(InvalidValue, match="seed:7946 from GOSSIPGROUPS_ADVERTISE"):
            resolve_settings(url, {})
        assert resolve_settings(url, {"bind": ":1"}).url.advertise == "seed:7946"
        assert resolve_settings(url, {"advertise": "worker"}).url.advertise == "worker:0"
    with variables(advertise="host"):
        assert resolve_settings(url, {}).url.advertise == "host:0"


def test_seed_function_wins_over_the_url_and_the_variable():
    with variables(seeds="not!valid"):
        assert callable(get_coordinator("gossip://url:1", seeds=list)._settings.seeds)


def test_preset_beside_config_is_refused():
    with pytest.raises(InvalidValue, match="the URL's 'preset' would be ignored"):
        get_coordinator("gossip://?preset=lan", config=Config.wan())
    with variables(preset="lan"), pytest.raises(InvalidValue, match="GOSSIPGROUPS_PRESET would be ignored"):
        get_coordinator(config=Config.wan())


@pytest.mark.parametrize(("name", "value"), [("preset", "wann"), ("fanout", "0"), ("probe_period", "100ms")])
def test_error_in_a_field_names_its_variable(name, value):
    with variables(**{name: value}), pytest.raises(InvalidValue, match=f"GOSSIPGROUPS_{name.upper()}"):
        get_coordinator("gossip://")


@pytest.mark.parametrize(("value", "warns"), [("secret.keys", True), ("plain", False)])
def test_plain_that_overrides_the_variable_causes_a_warning(value, warns, caplog):
    with variables(keys=value):
        resolve_settings("gossip://", {})
        assert not caplog.text
        assert resolve_settings("gossip://?keys=plain", {}).url.keys == "plain"
    assert ("keys=plain overrides GOSSIPGROUPS_KEYS" in caplog.text) == warns
    assert "secret.keys" not in caplog.text


def test_variables_apply_to_the_tooz_driver_in_a_simulation():
    """tests/testing/test_alike.py covers the other interfaces."""
    with SimulatedNetwork(hosts=["a"]), variables(fanout="7"):
        assert coordination.get_coordinator("gossip://", b"a")._coordinator._settings.config.fanout == 7
