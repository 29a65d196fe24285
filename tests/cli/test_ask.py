"""`gossipgroups ask`, against coordinators in this process."""

import json
import signal
import threading
from contextlib import ExitStack

import pytest

import gossipgroups as gg
from gossipgroups.protocol.messaging.asker import NO_COMMON_KEY
from gossipgroups.protocol.messaging.silent import FELL_SILENT
from tests.support.commands import CONTROL, SECONDS, invoke, running
from tests.support.local_socket import wait_for_local_socket
from tests.support.waiting import address_of, free_port


@pytest.fixture
def members(own_runtime_directory):
    """Members "a" and "b" of "workers". Both answer "echo", and only "a" answers "load"."""
    with ExitStack() as stack:
        nodes = [stack.enter_context(gg.get_coordinator("gossip:///blue", name)) for name in "ab"]
        for node in nodes:
            node.join_group("workers", create=True).get()
            node.answer("workers", "echo", lambda sender, value: value)
        nodes[0].answer("workers", "load", lambda sender, value: 3)
        wait_for_local_socket(address_of(nodes[0]))
        yield nodes


def ask(*arguments):
    return invoke("ask", "--timeout", str(SECONDS), *arguments)


def test_every_member_of_the_local_cluster_gets_the_value(members):
    result = ask("workers", "echo", '{"key": [1]}', "--json")
    assert (result.exit_code, result.stderr) == (0, "")
    assert json.loads(result.stdout) == [
        {"member_id": name, "outcome": "answered", "value": {"key": [1]}} for name in "ab"
    ]


def test_failed_member_is_listed_and_sets_the_exit_status(members):
    result = ask("workers", "load")
    assert result.exit_code == 1
    assert result.stderr == "Error: 1 of 2 members failed: no handler for topic 'load' on 'b'\n"
    rows = [line.split() for line in result.stdout.splitlines()[2:]]
    assert rows == [["a", "answered", "3"], ["b", "no", "handler"]]


def test_to_selects_members(members):
    result = ask("workers", "load", "--to", "a", "--to", "typo", "--json")
    assert result.exit_code == 1
    assert {row["member_id"]: row["outcome"] for row in json.loads(result.stdout)} == {
        "a": "answered",
        "typo": "gone",
    }
    assert "group 'workers' does not contain 'typo' (its members are 'a'" in result.stderr


def test_missing_key_is_not_blamed_on_the_release(members, monkeypatch):
    async def ask_cut_off_member(*_, **__):
        return gg.Replies({"a": 3}, {"b": "unsupported"}, {"b": NO_COMMON_KEY.decode()})

    monkeypatch.setattr(gg.Coordinator, "ask", ask_cut_off_member)
    expected = "Error: 1 of 2 members failed: no key in common (see `gossipgroups keys list`) on 'b'\n"
    assert ask("workers", "load").stderr == expected


def test_silent_member_is_not_taken_for_a_typo(members, monkeypatch):
    async def miss_member(*_, **__):
        return gg.Replies({"a": 3, "b": 3}, {"c": "gone"}, {"c": FELL_SILENT.decode()})

    monkeypatch.setattr(gg.Coordinator, "ask", miss_member)
    expected = f"Error: 1 of 3 members failed: gone ({FELL_SILENT.decode()}) on 'c'\n"
    assert ask("workers", "load").stderr == expected


def test_failed_handler_refers_to_the_log(members):
    members[1].answer("workers", "load", lambda sender, value: {"a set"})
    assert "the handler failed (see the member's log) on 'b'" in ask("workers", "load").stderr


def test_named_cluster_does_not_wait_for_hung_local_processes(members, monkeypatch):
    monkeypatch.setattr("gossipgroups.cli.guest.find_nodes", lambda: pytest.fail("queried the local sockets"))
    result = ask("workers", "echo", "--cluster", "blue", "--json", "--", "-1")
    assert [row["value"] for row in json.loads(result.stdout)] == [-1, -1]


@pytest.mark.parametrize("options", [(), ("--cluster", "blue")])
def test_local_node_that_has_seeds_is_found(options, own_runtime_directory):
    with gg.get_coordinator("gossip:///blue", "a", seeds=()) as node:
        node.answer("workers", "echo", lambda sender, value: value)
        node.join_group("workers", create=True).get()
        wait_for_local_socket(address_of(node))
        result = ask("workers", "echo", "7", "--json", *options)
    assert (result.exit_code, result.stderr) == (0, "")
    assert json.loads(result.stdout) == [{"member_id": "a", "outcome": "answered", "value": 7}]


@pytest.mark.parametrize("seeds", [(), None])
def test_missing_keys_of_a_local_node_are_reported(seeds, own_runtime_directory, tmp_path):
    keys = str(tmp_path / "blue.keys")
    invoke("keygen", "--out", keys)
    with gg.get_coordinator(f"gossip:///blue?keys={keys}", "a", seeds=seeds) as node:
        node.answer("workers", "echo", lambda sender, value: value)
        node.join_group("workers", create=True).get()
        wait_for_local_socket(address_of(node))
        result = ask("workers", "echo")
        assert result.exit_code == 1
        assert f"pass {keys} as keys=, --keys" in result.stderr
        assert ask("workers", "echo", "--keys", keys).exit_code == 0


def test_control_characters_and_bytes_in_replies_stay_text(members):
    members[0].answer("workers", "load", lambda sender, value: ["\x1b[2J\x9b\u202e[red]", b"\xff"])
    result = ask("workers", "load", "--to", "a")
    assert r'["\u001b[2J\x9b\u202e[red]", "ff"]' in result.stdout
    assert not CONTROL.search(result.stdout)


def test_missing_group_empty_group_and_large_value_are_errors(members):
    members[0].create_group("idle").get()
    for arguments, expected in [
        (("typo", "load"), "group 'typo' is not in cluster 'blue': its groups are 'idle'"),
        (("idle", "load"), "group 'idle' has no members"),
        (("workers", "echo", json.dumps("x" * 2000)), "bytes"),
        (("workers", "load", "--cluster", "red"), "no other node of cluster 'red' was found"),
    ]:
        result = ask(*arguments)
        assert result.exit_code == 1
        assert expected in result.stderr


@pytest.mark.parametrize("value", [(), ("7",)])
def test_url_of_a_running_node_can_be_reused(value, monkeypatch):
    monkeypatch.setenv("SECRET", invoke("keygen").stdout)
    address = f"127.0.0.1:{(port := free_port())}"
    url = f"gossip://{address}/own?bind={address}&advertise={address}&listener_port={port}&keys=env:SECRET"
    with gg.get_coordinator(url, "a") as node:
        node.join_group("workers", create=True).get()
        node.answer("workers", "echo", lambda sender, value: value)
        result = ask("workers", "echo", *value, url, "--json")
        assert [peer.name for peer in node.nodes() if str(peer.address) == address] == ["a"]
    assert json.loads(result.stdout)[0]["value"] == (7 if value else None)
    assert result.exit_code == 0


@pytest.mark.parametrize(
    ("arguments", "expected"), [(["text"], "a string needs double quotes"), (["--timeout", "0"], "above 0")]
)
def test_invalid_argument_is_a_usage_error(arguments, expected):
    result = ask("workers", "load", *arguments)
    assert result.exit_code == 2
    assert expected in result.stderr


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_interrupted_command_leaves_the_cluster(members, number):
    called, release = threading.Event(), threading.Event()
    members[0].answer("workers", "hang", lambda sender, value: called.set() or release.wait(SECONDS))
    with running("ask", "workers", "hang", "--timeout", "10m") as command:
        try:
            assert called.wait(SECONDS)
            assert command.stop(number) == (128 + number, "", "")
        finally:
            release.set()
    assert [str(node.status) for node in members[0].nodes() if node.name.startswith("ask-")] == ["left"]


def test_first_succeeds_with_enough_values(members):
    result = ask("workers", "echo", "--first", "1", "--json")
    assert (result.exit_code, [row["outcome"] for row in json.loads(result.stdout)]) == (0, ["answered"])
    result = ask("workers", "echo", "--first", "3")
    assert (result.exit_code, result.stderr) == (1, "Error: group 'workers' gave 2 of 3 values\n")


def test_detail_of_a_failure_is_shown(members):
    members[1].answer("workers", "load", lambda sender, value: 1 / 0)
    assert json.loads(ask("workers", "load", "--json").stdout)[1]["detail"].endswith("ZeroDivisionError")


def test_owner_of_a_shard_key_or_job_is_asked(members):
    b = members[1]
    b.answer_owner("workers", "where", lambda sender, value, target: [target.key, target.shard, value])
    with (
        gg.start_shards(b, "workers", 4, lambda shard, stop: stop.wait()),
        gg.start_in_one(b, "workers", lambda stop: stop.wait(), key="planner"),
    ):
        for options, expected in [
            (("--shard", "0"), ["", 0, 7]),
            (("--shard-key", "acme"), ["", gg.shard_of("acme", 4), 7]),
            (("--job", "planner"), ["planner", 0, 7]),
        ]:
            assert json.loads(ask("workers", "where", "7", *options).stdout) == expected
    result = ask("workers", "where", "--job", "typo", "--timeout", "0.1")
    assert (result.exit_code, "single job 'typo'" in result.stderr) == (1, True)
    assert ask("workers", "where", "--shard", "0", "--to", "a").exit_code == 2
