"""Rollouts from 0.11.0, which ignored `namespace` and the variables beside a URL."""

import subprocess
import sys
import threading
from contextlib import ExitStack

import pytest
import tooz
import trio
from tooz import coordination

import gossipgroups as gg
from tests.support.local_socket import wait_for_local_socket
from tests.support.process import Process
from tests.support.releases import PRESENT, PREVIOUS_RELEASE, Release
from tests.support.waiting import LIMIT, free_port, wait_until

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("own_runtime_directory")]
needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows a process's variables")

PROGRAM = """
import sys
from tooz import coordination
from gossipgroups import get_coordinator

url = sys.argv[1] or None
coordinator = coordination.get_coordinator(url, b"old")._coordinator if "namespace" in sys.argv[1] else None
with coordinator or get_coordinator(url, "old") as coordinator:
    print(coordinator.node.address, flush=True)
    sys.stdin.read()
"""


@pytest.fixture
def keys(tmp_path):
    gg.KeyFile(tmp_path / "keys").write(gg.KeyRing([gg.Key(bytes(32))]))
    return str(tmp_path / "keys")


@pytest.fixture
def start_old():
    """Start a process of 0.11.0 with the current variables, and return it."""
    with ExitStack() as stack:

        def start(url, release=None, prelude=""):
            environment = (release or Release.from_git(PREVIOUS_RELEASE)).environment
            process = Process(sys.executable, "-P", "-c", prelude + PROGRAM, url, env=environment)
            stack.callback(process.kill)
            wait_for_local_socket(process.line("127.0.0.1:"))
            return process

        yield start


def nodes_seen_by(url):
    with gg.get_coordinator(url, "new") as coordinator:
        return {node.name for node in coordinator.nodes()}


def two_seeds():
    return f"127.0.0.1:{free_port()}", f"127.0.0.1:{free_port()}"


@needs_proc
@pytest.mark.parametrize("name", ["CLUSTER", "SEEDS"])
def test_reload_beside_an_old_local_process_is_refused(name, start_old, keys, monkeypatch):
    url, own = f"gossip://?keys={keys}", f"127.0.0.1:{free_port()}"
    monkeypatch.setenv(f"GOSSIPGROUPS_{name}", {"CLUSTER": "shop", "SEEDS": own}[name])
    old = start_old(url)
    with pytest.raises(gg.InvalidValue, match=f"process {old.popen.pid}.* without GOSSIPGROUPS_{name}"):
        nodes_seen_by(f"{url}&bind={own}")
    with monkeypatch.context() as upgrade:  # one step keeps the cluster
        upgrade.delenv(f"GOSSIPGROUPS_{name}")
        assert nodes_seen_by(url) == {"old", "new"}
    old.kill()  # and the other one moves it
    assert nodes_seen_by(f"{url}&bind={own}") == {"new"}


@needs_proc
def test_start_in_the_background_waits_for_the_old_local_process(start_old, keys, monkeypatch, caplog):
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop")
    old, is_ready = start_old(url := f"gossip://?keys={keys}"), threading.Event()
    with gg.get_coordinator(url, on_ready=lambda _: is_ready.set()):
        wait_until(lambda: "still runs in 'default'" in caplog.text, "no error was logged")
        assert not is_ready.is_set()
        old.kill()
        assert is_ready.wait(LIMIT)


@needs_proc
def test_old_local_process_that_is_the_seed_is_joined(start_old, keys, monkeypatch):
    seed = f"127.0.0.1:{free_port()}"
    monkeypatch.setenv("GOSSIPGROUPS_SEEDS", seed)
    start_old(f"gossip://?keys={keys}&bind={seed}")
    assert nodes_seen_by(f"gossip://?keys={keys}") == {"old", "new"}


def test_coordinators_for_the_fleet_and_the_machine_keep_their_clusters(start_old, keys, monkeypatch):
    seed, machine = f"127.0.0.1:{free_port()}", f"gossip:///this-host?keys={keys}"
    with monkeypatch.context() as before_the_step:
        for name, value in {"SEEDS": seed, "BIND": seed, "CLUSTER": "shop", "KEYS": keys}.items():
            before_the_step.setenv(f"GOSSIPGROUPS_{name}", value)
        start_old("")
        start_old(machine)
    assert nodes_seen_by(f"gossip://{seed}/shop?keys={keys}") == nodes_seen_by(machine) == {"old", "new"}


LOAD_DOTENV = "import os; os.environ['GOSSIPGROUPS_CLUSTER'] = 'shop'"
SET_TITLE = """
import ctypes, os
start, end = map(int, open("/proc/self/stat").read().rpartition(")")[2].split()[47:49])
os.environ.update(os.environ)  # like setproctitle, move the variables before erasing them
ctypes.memset(start, 0, end - start)
"""


def outcome_of_new_process(url, prelude=""):
    """Return "started", or the error of a process that has the current variables from its beginning."""
    program = f"{prelude}\nimport gossipgroups\nwith gossipgroups.get_coordinator({url!r}): print('started')"
    command = [sys.executable, "-P", "-c", program]
    ended = subprocess.run(
        command, env=PRESENT.environment, capture_output=True, text=True, timeout=LIMIT, check=False
    )
    return ended.stdout.strip() or ended.stderr


@needs_proc
@pytest.mark.parametrize(
    ("old", "new"),
    [("", ""), (LOAD_DOTENV, LOAD_DOTENV), (SET_TITLE, ""), (SET_TITLE, SET_TITLE)],
    ids=["inherited", "dotenv", "old title", "both titles"],
)
def test_old_local_process_is_seen_however_it_keeps_its_variables(old, new, start_old, keys, monkeypatch):
    if old != LOAD_DOTENV:
        monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop")
    start_old(url := f"gossip://?keys={keys}", prelude=old)
    assert "still runs in 'default'" in outcome_of_new_process(url, new)


@needs_proc
def test_unrelated_local_processes_do_not_stop_the_start(start_old, keys, monkeypatch):
    url = f"gossip://?keys={keys}"
    old = start_old(url)
    with monkeypatch.context() as other_service:
        other_service.setenv("GOSSIPGROUPS_CLUSTER", "shop")
        assert outcome_of_new_process(url) == "started"
    with pytest.raises(gg.InvalidValue, match="without 'namespace'"):
        nodes_seen_by(f"{url}&namespace=live")
    old.kill()
    start_old(url, PRESENT)
    assert nodes_seen_by(f"{url}&namespace=live") == {"new"}


@pytest.mark.parametrize("has_keys", [False, True])
def test_old_seed_that_ignores_the_variables_stops_the_start(has_keys, start_old, keys, monkeypatch):
    first, second = two_seeds()
    url = f"gossip://{first},{second}?join_timeout=1" + (f"&keys={keys}" if has_keys else "")
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop")
    monkeypatch.setenv("GOSSIPGROUPS_KEYS", keys)
    start_old(f"{url}&bind={first}")
    for option in (f"bind={second}", "start_alone=yes", "start_alone=no"):
        with pytest.raises(gg.InvalidValue, match=f"the seed {first} still runs in 'default'"):
            nodes_seen_by(f"{url}&{option}")
    monkeypatch.delenv("GOSSIPGROUPS_CLUSTER")
    monkeypatch.setenv("GOSSIPGROUPS_KEYS", "plain")
    assert nodes_seen_by(f"{url}&bind={second}") == {"old", "new"}


def test_start_in_the_background_waits_for_the_old_seed(start_old, keys, monkeypatch, caplog):
    first, second = two_seeds()
    url, is_ready = f"gossip://{first},{second}?keys={keys}", threading.Event()
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop")
    old = start_old(f"{url}&bind={first}")
    with gg.get_coordinator(f"{url}&bind={second}", on_ready=lambda _: is_ready.set()):
        wait_until(lambda: "has paused its start" in caplog.text, "no pause was logged")
        assert not is_ready.is_set()
        old.kill()
        assert is_ready.wait(LIMIT)


def test_old_seed_that_ignores_the_namespace_stops_the_start(start_old, keys):
    first, second = two_seeds()
    url = f"gossip://{first},{second}/cloud?keys={keys}"
    old = start_old(f"{url}&namespace=live&bind={first}")
    with pytest.raises(tooz.ToozError, match=r"'cloud\.live'.* still runs in 'cloud' without 'namespace'"):
        coordination.get_coordinator(f"{url}&namespace=live&bind={second}", b"new").start()
    assert nodes_seen_by(url) == {"old", "new"}  # one step keeps the cluster
    old.kill()  # and the other one moves it
    with gg.get_coordinator(f"{url}&namespace=live&bind={first}", "seed"):
        assert nodes_seen_by(f"{url}&namespace=live") == {"seed", "new"}


def test_old_seed_stops_a_worker_that_has_reached_a_new_one(start_old, keys):
    first, second = two_seeds()
    start_old(f"gossip://{first}?keys={keys}&bind={first}")
    with (
        gg.get_coordinator(f"gossip://{second}/live?keys={keys}&bind={second}", "seed"),
        pytest.raises(gg.InvalidValue, match=f"the seed {first} still runs"),
    ):
        nodes_seen_by(f"gossip://{first},{second}?keys={keys}&namespace=live")


def test_seeds_of_an_unrelated_cluster_do_not_stop_the_start(keys, monkeypatch):
    first, second = two_seeds()
    url = f"gossip://{first},{second}?keys={keys}"
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "blue")
    with gg.get_coordinator(f"{url}&bind={first}", "blue"):
        monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "green")
        assert nodes_seen_by(f"{url}&bind={second}") == {"new"}


def test_old_cluster_with_an_altered_name_is_joined_through_the_encoded_one(start_old, keys, monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_KEYS", keys)
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop\r")
    start_old("")
    with pytest.raises(gg.InvalidValue, match="gossip:///shop%0D"):
        gg.get_coordinator()
    assert nodes_seen_by("gossip:///shop%0D") == {"old", "new"}


@needs_proc
async def test_old_local_process_is_seen_while_the_thread_pool_is_full(start_old, keys, monkeypatch):
    monkeypatch.setenv("GOSSIPGROUPS_CLUSTER", "shop")
    start_old(f"gossip://?keys={keys}")
    pool = trio.to_thread.current_default_thread_limiter()
    pool.total_tokens = 1
    async with pool:
        with trio.fail_after(LIMIT), pytest.raises(gg.InvalidValue, match="still runs in 'default'"):
            async with gg.open_coordinator("new", keys=keys, isolation="task"):
                pass
