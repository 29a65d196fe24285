"""`gossipgroups check` on loopback. Multi-host cases are in `tests/integration/test_check_hosts.py`."""

import json
import socket
import subprocess
import sys
import tempfile
from base64 import b64encode
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from gossipgroups import get_coordinator
from gossipgroups.cli.check.findings import Cause
from gossipgroups.cli.check.machine import diagnose_machine
from gossipgroups.cli.check.reading import Clocks, read_machine
from tests.cli.checking import check
from tests.support.commands import invoke, running
from tests.support.local_socket import wait_for_local_socket
from tests.support.process import Process
from tests.support.waiting import eventually, free_port

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this system has no Unix sockets")


@pytest.fixture(autouse=True)
def _directory(own_runtime_directory: str) -> None:
    """Give each test its own per-user directory."""


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    return key_file(tmp_path / "keys", 1)


def key_file(path: Path, number: int) -> Path:
    path.write_text(b64encode(bytes([number]) * 32).decode())
    path.chmod(0o600)
    return path


def node(name: str, *options: str) -> Any:
    return running("node", "--json", "--member-id", name, *options)


def ready(process: Process) -> str:
    """Wait for the node's admin socket and return its UDP address."""
    address: str = process.event("Started")["address"]
    wait_for_local_socket(address)
    return address


@pytest.mark.long
def test_node_that_waits_for_its_seed_is_not_taken_for_a_firewall() -> None:
    address = f"127.0.0.1:{free_port()}"
    with get_coordinator(f"gossip://127.0.0.1:{free_port()}?bind={address}", "a", on_ready=print):
        wait_for_local_socket(address)
        found = check()
    assert found["wrong"]
    assert not any("local firewall drops" in text for text in found["text"])


def test_healthy_cluster_passes_and_is_not_disturbed() -> None:
    with node("one") as one:
        address = ready(one)
        with node("two", "--seeds", address) as two:
            ready(two)
            one.event("NodeJoined", name="two")
            for options in ((), ("--ask", "two"), ("--seeds", address), (f"gossip://{address}",)):
                found = check(*options)
                assert not found["wrong"], found
                assert {"node", "advertise"} <= set(found["ok"])
            assert any("two (" in line for line in check("--ask", "two")["text"])
            two.stop()
        _, rest, _ = one.stop()
        assert {json.loads(line)["event"] for line in rest.splitlines()} <= {
            "NodeLeft",
            "Stopping",
            "Stopped",
        }


def test_text_output_lists_errors_first(keys: Path) -> None:
    result = invoke("check", "--seeds", "nobody.invalid", "--keys", str(keys))
    assert result.exit_code == 1
    lines = result.stdout.splitlines()
    assert lines[0].startswith("wrong  seed nobody.invalid:7946 does not resolve")
    assert any(line.startswith("ok     ") for line in lines)


@pytest.mark.long
def test_missing_local_node_is_reported() -> None:
    assert check()["wrong"] == ["nobody"]
    with node("one", "--cluster", "prod") as one:
        ready(one)
        found = check("--cluster", "default")
        assert found["wrong"] == ["nobody"]
        assert "local nodes of 'prod'" in found["text"][0]
        assert not check("--cluster", "prod")["wrong"]
        one.stop()


@pytest.mark.long
def test_unwritable_per_user_directory_is_reported() -> None:
    command = (
        f"ulimit -f 0; exec {sys.executable} -m gossipgroups.cli check --json"  # as if the disk were full
    )
    result = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
    [first, *_] = json.loads(result.stdout)["findings"]
    assert (result.returncode, first["cause"]) == (1, "directory"), result.stderr


def test_missing_runtime_directory_is_noted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "gone"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    found = check()
    assert "directory" in found["note"]
    assert any(f"{tmp_path / 'gone'}: No such file" in line for line in found["text"])


@pytest.mark.long
def test_key_mismatch_is_distinguished_from_cluster_mismatch(keys: Path, tmp_path: Path) -> None:
    other = str(key_file(tmp_path / "other", 2))
    with node("one", "--keys", str(keys)) as one:
        seeds = ("--seeds", ready(one))
        assert not check()["wrong"], "should default to the local node's key file"
        assert check(*seeds, "--cluster", "blue", "--keys", str(keys))["wrong"] == ["cluster"]
        assert check(*seeds, "--cluster", "blue", "--keys", other)["wrong"] == ["keys"]
        assert check(*seeds, "--cluster", "blue")["wrong"] == ["keys"]
        # The node reports the probes that it dropped.
        found = check()
        assert (set(found["wrong"]), "cluster" in found["note"]) == ({"keys"}, True)
        one.stop()
    assert "keys" in check("--keys", str(tmp_path / "missing"))["wrong"]


@pytest.mark.long
def test_node_that_missed_a_rotation_is_not_reported_as_hung(keys: Path, tmp_path: Path) -> None:
    stale = key_file(tmp_path / "stale", 1)
    with node("one", "--alone", "--keys", str(keys)) as one:
        with node("two", "--seeds", ready(one), "--keys", str(stale)) as two:
            address = ready(two)
            one.event("NodeJoined", name="two")
            key_file(tmp_path / "new", 2).replace(keys)
            one.event("NodeFailed", name="two")
            for options in ((), ("--seeds", address, "--keys", str(keys))):
                found = check("--ask", "one", *options)
                assert "hangs" not in found["wrong"]
                assert any(address in text and "probably lacks the key" in text for text in found["text"])
            two.stop()
        one.stop()


@pytest.mark.long
def test_node_started_without_keys_is_reported(keys: Path) -> None:
    with node("one") as one:
        ready(one)
        assert check("--keys", str(keys))["wrong"] == ["keys"], "should not blame a firewall"
        one.stop()


@pytest.mark.parametrize("option", ["--bind", "--advertise", "--seeds"])
def test_address_beyond_loopback_needs_a_key(option: str) -> None:
    found = check(option, "0.0.0.0:0" if option == "--bind" else "192.0.2.1:7946")
    assert any("without a key" in text for text in found["text"][: len(found["wrong"])])


@pytest.mark.parametrize("source", ["file", "plain"])
def test_keys_of_a_local_node_are_borrowed_only_with_its_seeds(source: str, keys: Path) -> None:
    address, source = f"127.0.0.1:{free_port()}", str(keys) if source == "file" else source
    with get_coordinator(f"gossip://{address}?bind={address}&keys={source}"):
        wait_for_local_socket(address)
        found = check()
        assert not found["wrong"]
        assert any(f"a program needs GOSSIPGROUPS_KEYS={source}" in text for text in found["text"])
        assert not check("--seeds", address, "--keys", source)["wrong"]
        assert check("--seeds", address)["wrong"] == ["keys"]


def test_key_file_that_every_user_can_change_is_reported(keys: Path) -> None:
    keys.chmod(0o666)
    assert "keys" in check("--keys", str(keys))["wrong"]


def test_port_in_use_is_reported() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        found = check("--bind", f"127.0.0.1:{taken.getsockname()[1]}")
        assert found["wrong"] == ["bind", "nobody"]


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="without ICMP errors, a closed port is only silent")
def test_wrong_advertised_address_is_reported() -> None:
    with node("one") as one:
        address = ready(one)
        found = check(
            "--seeds", address, "--cluster", "default", "--advertise", address, "--bind", "127.0.0.1:0"
        )
        assert not found["wrong"], "the options describe the running node"
        port = free_port()
        assert check("--advertise", f"127.0.0.1:{port}")["wrong"] == ["advertise"]
        beside = ("--bind", f"127.0.0.1:{port}", "--advertise")
        assert not check(*beside, f"127.0.0.1:{port}")["wrong"], "a new node advertising its own address"
        assert check(*beside, address)["wrong"] == ["advertise"], "the running node has that address"
        one.stop()
    assert "advertise" in check("--advertise", f"127.0.0.1:{port}")["wrong"]


async def test_clock_jump_and_stall_are_noted(monkeypatch, autojump_clock):
    fake_time = SimpleNamespace(time=trio.current_time, monotonic=trio.current_time)
    monkeypatch.setattr("gossipgroups.cli.check.reading.time", fake_time)
    monkeypatch.setattr("gossipgroups.cli.check.reading._suspended_seconds", lambda: 0.0)
    clocks = Clocks()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clocks.watch)
        await trio.testing.wait_all_tasks_blocked()
        fake_time.time = lambda: trio.current_time() - 3600
        autojump_clock.jump(0.6)
        await eventually(lambda: clocks.jumped < -3000, "the next clock sample")
        nursery.cancel_scope.cancel()
    found = [finding for finding in diagnose_machine(read_machine(clocks)) if finding.cause is Cause.CLOCK]
    assert "-3600.0 s" in found[0].text
    assert "stalled for 0.6 s" in found[1].text


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("http://one",), "does not begin with 'gossip://'"),
        (("--ask", "nobody"), "no such local node in cluster 'default'"),
        (("--bind", "nobody.invalid:1"), "cannot resolve bind address"),
    ],
)
def test_invalid_arguments_are_explained(arguments: tuple[str, ...], expected: str) -> None:
    result = invoke("check", *arguments)
    assert result.exit_code in (1, 2)
    assert expected in result.stderr
