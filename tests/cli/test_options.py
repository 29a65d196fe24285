"""How commands combine flags, a URL and the environment."""

import json
import random

import pytest

import gossipgroups as gg
from gossipgroups.cli.options import node_options, observer_options
from tests.support.commands import connection_of, invoke
from tests.support.waiting import LIMIT, address_of


def test_flags_and_url_accept_the_same_values():
    flags = "--seeds a, --seeds b --cluster prod --bind :7946 --preset WAN --join-timeout 30s"
    flags += " --set listener_port=7946 --set local_socket=False"
    url = "gossip://a, b/prod/?bind=:7946&preset=WAN&join_timeout=30s&listener_port=7946&local_socket=False"
    connection = connection_of(node_options, url)
    assert connection == connection_of(node_options, *flags.split())
    assert connection.config == gg.Config.wan().but(listener_port=7946, local_socket=False)


def test_query_only_warns_about_a_variable_that_the_application_may_read(caplog):
    assert connection_of(observer_options, GOSSIPGROUPS_URL="gossip:///shop").cluster == "default"
    assert "'GOSSIPGROUPS_URL' is ignored" in caplog.text


@pytest.mark.parametrize("command", ["node", "check"])
def test_command_that_starts_or_rehearses_a_node_refuses_ignored_settings(command):
    result = invoke(command, GOSSIPGROUPS_KEYS_FILE="cluster.keys")
    assert (result.exit_code, "use GOSSIPGROUPS_KEYS" in result.output) == (2, True)
    result = invoke(command, "gossip://?use_ssl=True")
    assert (result.exit_code, "'use_ssl'" in result.output) == (2, True)


def test_temporary_node_runs_with_the_combined_settings_and_not_the_variables_again():
    with gg.get_coordinator("gossip:///guest", "seed", seeds=()) as seed:
        seed.join_group("workers", create=True).get(LIMIT)
        seed.answer("workers", "load", lambda sender, value: 3)
        address = str(address_of(seed))
        variables = {"SEEDS": address, "BIND": address, "ADVERTISE": "127.0.0.1:1", "PRESET": "local"}
        environment = {f"GOSSIPGROUPS_{name}": value for name, value in variables.items()}
        result = invoke("ask", "workers", "load", "gossip:///guest", "--json", **environment)
    assert result.exit_code == 0, result.output


def test_queries_accept_the_url_of_a_running_application():
    with gg.get_coordinator("gossip:///by-url", "seed", seeds=()) as seed:
        seed.join_group("workers", create=True).get(LIMIT)
        url = f"gossip://{address_of(seed)}/by-url?bind={address_of(seed)}&timeout=30"
        assert json.loads(invoke("members", "workers", url, "--json").stdout)[0]["member_id"] == "seed"
        assert json.loads(invoke("groups", url, "--json").stdout)[0]["group_id"] == "workers"
        assert (
            invoke("keys", "list", url).output
            == invoke("keys", "list", *("--seeds", str(address_of(seed))), "--cluster", "by-url").output
        )


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("gossip://?key=cluster.keys",), "did you mean 'keys'"),
        (("workers",), "does not begin with 'gossip://'"),
        (("--set", "listner_port=1"), "did you mean 'listener_port'"),
        (("--set", "bind=:1"), "Config has no field 'bind'"),
        (("--set", "fanout="), "fanout must be an integer"),
        (("--join-timeout", "0"), "--join-timeout must be"),
    ],
)
def test_node_rejects_invalid_settings(arguments, expected):
    result = invoke("node", *arguments)
    assert result.exit_code == 2
    assert expected in result.output


@pytest.mark.parametrize("flag", [(), ("--set",), ("--seeds",), ("--advertise",), ("--join-timeout",)])
def test_misplaced_key_is_not_printed(flag):
    key = gg.Key(random.Random(0).randbytes(32)).text
    result = invoke("node", *flag, key)
    assert "literal key" in result.output
    assert key[:12] not in result.output
