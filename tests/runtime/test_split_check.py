"""A start is refused if it can see that it would form a second cluster of the same name."""

import os
import queue
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from gossipgroups import PLAIN, InvalidValue, Key, KeyFile, KeyRing, SeedsUnreachable, get_coordinator
from gossipgroups.runtime import key_file_watch, split_check, start_rules
from tests.support.local_socket import wait_for_local_socket
from tests.support.platforms import private_runtime_directory
from tests.support.waiting import LIMIT, free_port, wait_until

pytestmark = [
    pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this system has no Unix sockets"),
    pytest.mark.usefixtures("own_runtime_directory"),
]

KEYS = {"a": Key(b"a" * 32), "b": Key(b"b" * 32), "p": PLAIN}


@pytest.fixture
def url(tmp_path):
    """Make a URL whose keys are "automatic", "plain", or a letter of `KEYS` each."""

    def make(keys, start="gossip:///shop?"):
        if keys in ("automatic", "plain"):
            return start + ("&keys=plain" if keys == "plain" else "")
        KeyFile(tmp_path / keys).write(KeyRing(KEYS[letter] for letter in keys))
        return f"{start}&keys={tmp_path / keys}"

    return make


@contextmanager
def running(url, **options):
    with get_coordinator(url, "old", **options) as coordinator:
        wait_for_local_socket(str(coordinator.node.address))
        yield coordinator


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("plain", "automatic"),
        ("plain", "a"),
        ("a", "automatic"),
        ("automatic", "a"),
        ("automatic", "plain"),
        ("a", "b"),
    ],
)
@pytest.mark.parametrize("options", [{}, {"seeds": ()}], ids=["directory", "no directory"])
def test_start_beside_a_local_node_without_a_common_key_is_refused(url, old, new, options):
    with (
        running(url(old), seeds=options.get("seeds")),
        pytest.raises(InvalidValue, match=rf"cannot join 'old' .*process {os.getpid()}.*GOSSIPGROUPS_KEYS"),
    ):
        get_coordinator(url(new, "gossip:///shop?start_alone=yes"), **options).start()


@pytest.mark.parametrize(
    ("old", "new"), [("plain", "plain"), ("plain", "pa"), ("pa", "plain"), ("ab", "b"), ("a", "ba")]
)
def test_one_common_key_is_enough(url, old, new):
    with running(url(old)), get_coordinator(url(new), "new") as coordinator:
        assert len(coordinator.nodes()) == 2


@pytest.mark.parametrize(
    ("keys", "options", "warns"), [("a", {}, True), ("a", {"seeds": ()}, False), ("automatic", {}, False)]
)
def test_key_file_without_seeds_is_questioned(url, keys, options, warns, caplog):
    with get_coordinator(url(keys), **options):
        pass
    assert ("has a key file but no seeds" in caplog.text) is warns


def test_node_of_another_cluster_does_not_matter(url):
    with running(url("a", "gossip:///other?")), get_coordinator(url("b")) as coordinator:
        assert len(coordinator.nodes()) == 1


def test_node_in_another_network_namespace_does_not_matter(url, monkeypatch):
    monkeypatch.setattr(split_check, "network_id", lambda: -1)
    with running(url("a"), seeds=()), get_coordinator(url("b")) as coordinator:
        assert len(coordinator.nodes()) == 1


def test_node_that_waits_for_a_seed_with_the_wrong_key_does_not_block_others(url):
    address = f"127.0.0.1:{free_port()}"
    waiting = url("a", f"gossip://127.0.0.1:{free_port()}/shop?bind={address}")
    with get_coordinator(waiting, on_ready=print):
        wait_for_local_socket(address)
        with get_coordinator(url("b")) as coordinator:
            assert coordinator.phase == "running"


def test_start_waits_until_a_local_node_has_reloaded_the_same_file(url, tmp_path, monkeypatch):
    has_looked, changed, find_rival = threading.Event(), KeyFile.changed, split_check.find_rival

    def find_and_release(*arguments):
        if rival := find_rival(*arguments):
            has_looked.set()
        return rival

    monkeypatch.setattr(key_file_watch, "KEY_FILE_SECONDS", 0.01)
    monkeypatch.setattr(KeyFile, "changed", lambda file: changed(file) if has_looked.is_set() else None)
    monkeypatch.setattr(split_check, "find_rival", find_and_release)
    with running(same := url("a")):
        KeyFile(tmp_path / "a").write(KeyRing([KEYS["b"]]))
        with get_coordinator(same, "new") as coordinator:
            assert (has_looked.is_set(), len(coordinator.nodes())) == (True, 2)


def test_one_of_two_nodes_that_start_together_with_different_keys_is_refused(url, monkeypatch):
    together, looks, find_rival = threading.Barrier(2), Counter(), split_check.find_rival

    def find_in_step(cluster, key_ids):
        """Let both nodes take their first look, and their second, before either sees the result."""
        looks[key_ids] += 1
        if looks[key_ids] > 2:
            return find_rival(cluster, key_ids)
        together.wait(LIMIT)
        rival = find_rival(cluster, key_ids)
        together.wait(LIMIT)
        return rival

    monkeypatch.setattr(split_check, "find_rival", find_in_step)
    monkeypatch.setattr(split_check, "SETTLE_SECONDS", LIMIT)
    one, two = (f"127.0.0.1:{free_port()}" for _ in range(2))
    # A seed that never answers makes both wait, however their binds are ordered.
    with socket.socket(type=socket.SOCK_DGRAM) as mute, ExitStack() as stack, ThreadPoolExecutor() as pool:
        mute.bind(("127.0.0.1", 0))
        start = f"gossip://{one},{two},127.0.0.1:{mute.getsockname()[1]}/shop?bind="
        nodes = [get_coordinator(url(keys, start + own), keys) for keys, own in (("a", one), ("b", two))]
        starts = [pool.submit(stack.enter_context, node) for node in nodes]
        [error] = filter(None, (each.exception(LIMIT) for each in starts))
        [winner] = [node for node in nodes if node.phase == "running"]
        assert isinstance(error, InvalidValue)
        assert f"cannot join {winner.node.name!r}" in str(error)


def test_local_process_that_hangs_does_not_use_up_the_join_timeout(url, own_runtime_directory, monkeypatch):
    monkeypatch.setattr(split_check, "QUERY_SECONDS", 1.2)
    with running(url("a"), seeds=()) as seed, socket.socket(socket.AF_UNIX) as hung:
        hung.bind(f"{own_runtime_directory}/gossipgroups/{os.getpid()}-00000000.sock")
        hung.listen()
        with get_coordinator(url("a", f"gossip://{seed.node.address}/shop?join_timeout=1"), "new") as new:
            assert len(new.nodes()) == 2


@contextmanager
def elsewhere(url):
    """Run a seed whose local socket the test cannot see, as if it were on another host."""
    with get_coordinator(url + "&local_socket=0", "old", seeds=()) as seed, private_runtime_directory():
        yield seed


def test_node_that_needs_a_seed_fails_as_usual(url):
    with elsewhere(url("plain")) as old, pytest.raises(SeedsUnreachable):
        get_coordinator(url("a", f"gossip://{old.node.address}/shop?join_timeout=0.5")).start()


@contextmanager
def paused(url, caplog, name="new"):
    """Start in the background until the log reports a pause. Yields a queue for the ready coordinator."""
    seen = queue.Queue()
    with get_coordinator(url, name, on_ready=seen.put):
        wait_until(lambda: f"{name!r} has paused its start" in caplog.text, "no pause was logged")
        assert seen.empty()
        yield seen
    assert caplog.text.count(f"{name!r} has paused its start") == 1


def wait_until_they_see(names, *queues):
    for coordinator in (one.get(timeout=LIMIT) for one in queues):
        wait_until(
            lambda c=coordinator: {node.name for node in c.nodes()} == names, f"it has not met {names}"
        )


def test_workers_that_start_in_the_background_wait_for_the_old_one_to_stop(url, caplog, monkeypatch):
    monkeypatch.setattr(
        start_rules, "DOWNLOAD_GRACE", 0.0
    )  # the first must not hold up the join of the second
    with ExitStack() as old:
        old.enter_context(running(url("plain")))
        new = url("automatic")
        with paused(new, caplog) as first, paused(new, caplog, "next") as second:
            assert first.empty()
            old.close()
            wait_until_they_see({"new", "next"}, first, second)


def test_paused_start_joins_the_other_node_once_it_has_a_common_key(url, tmp_path, caplog):
    with running(url("a")), paused(new := url("b"), caplog) as first, paused(new, caplog, "next") as second:
        KeyFile(tmp_path / "b").write(KeyRing([KEYS["a"], KEYS["b"]]))
        wait_until_they_see({"old", "new", "next"}, first, second)


@pytest.mark.parametrize(("keys", "advice"), [("automatic", "PrivateTmp"), ("a", "add the key here")])
def test_seed_with_another_per_user_directory_is_named_as_the_cause(url, keys, advice, caplog):
    own = f"127.0.0.1:{free_port()}"
    with elsewhere(url(keys)) as old:
        with get_coordinator(f"gossip://{old.node.address},{own}/shop?bind={own}", "new"):
            wait_until(lambda: "'old' dropped" in caplog.text, "no drop was logged")
        assert advice in next(line for line in caplog.messages if "'old' dropped" in line)
