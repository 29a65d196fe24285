"""`gossipgroups check` as a user runs it, on loopback. `test_check_hosts.py` has what needs a network."""

from __future__ import annotations

import json
import socket
import subprocess
import sys
import tempfile
import time
from base64 import b64encode
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from gossipgroups.diagnostics.findings import Cause
from gossipgroups.diagnostics.machine import judge_machine
from gossipgroups.diagnostics.reading import Clocks, read_machine
from gossipgroups.runtime.admin_socket import list_sockets
from tests.cli.test_commands import Process, invoke, running, wait_until
from tests.support.waiting import eventually

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this system has no Unix sockets")


@pytest.fixture(autouse=True)
def _directory(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """A per-user directory for this test only."""
    with tempfile.TemporaryDirectory(prefix="gg") as runtime:
        monkeypatch.setenv("XDG_RUNTIME_DIR", runtime)
        yield


@pytest.fixture
def keys(tmp_path: Path) -> Path:
    return key_file(tmp_path / "keys", 1)


def key_file(path: Path, number: int) -> Path:
    path.write_text(b64encode(bytes([number]) * 32).decode())
    path.chmod(0o600)
    return path


def node(name: str, *options: str) -> Any:
    return running("node", "--json", "--member-id", name, *options)


def ready(process: Process, nodes: int = 1) -> str:
    """Wait until a process answers commands. Returns its address."""
    address: str = process.event("Started")["address"]
    wait_until(lambda: len(list_sockets()) == nodes, "it answers")
    return address


def check(*arguments: str) -> dict[str, list[str]]:
    """Run the command. Returns the causes by level, and under "text" all lines."""
    result = invoke("check", *arguments, "--json")
    answer = json.loads(result.stdout)
    found: dict[str, list[str]] = {"wrong": [], "note": [], "ok": [], "text": []}
    for each in answer["findings"]:
        found[each["level"]].append(each["cause"])
        found["text"].append(each["text"])
    assert answer["ok"] == (not found["wrong"])
    assert result.exit_code == (not answer["ok"]), result.output
    return found


def test_a_cluster_that_is_well_and_does_not_notice() -> None:
    with node("one") as one:
        address = ready(one)
        with node("two", "--seeds", address) as two:
            ready(two, 2)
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


def test_text_has_what_is_wrong_first() -> None:
    result = invoke("check", "--seeds", "nobody.invalid")
    assert result.exit_code == 1
    lines = result.stdout.splitlines()
    assert lines[0].startswith("wrong  seed nobody.invalid:7946 does not resolve")
    assert any(line.startswith("ok     ") for line in lines)


def test_nobody_is_there() -> None:
    assert check()["wrong"] == ["nobody"]
    with node("one", "--cluster", "prod") as one:
        ready(one)
        found = check("--cluster", "default")
        assert found["wrong"] == ["nobody"]
        assert "there are nodes of 'prod'" in found["text"][0]
        assert not check("--cluster", "prod")["wrong"]
        one.stop()


def test_a_per_user_directory_in_which_nothing_can_be_written() -> None:
    command = (
        f"ulimit -f 0; exec {sys.executable} -m gossipgroups.cli check --json"  # as if the disk were full
    )
    done = subprocess.run(["sh", "-c", command], capture_output=True, text=True, check=False)
    [first, *_] = json.loads(done.stdout)["findings"]
    assert (done.returncode, first["cause"]) == (1, "directory"), done.stderr


def test_a_runtime_directory_that_is_not_there(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "gone"))
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    found = check()
    assert "directory" in found["note"]
    assert any(f"{tmp_path / 'gone'}: No such file" in line for line in found["text"])


@pytest.mark.long
def test_keys_and_cluster_names_are_told_apart(keys: Path, tmp_path: Path) -> None:
    other = str(key_file(tmp_path / "other", 2))
    with node("one", "--keys", str(keys)) as one:
        seeds = ("--seeds", ready(one))
        assert not check()["wrong"], "the key file of the node that runs here"
        assert check(*seeds, "--cluster", "blue", "--keys", str(keys))["wrong"] == ["cluster"]
        assert check(*seeds, "--cluster", "blue", "--keys", other)["wrong"] == ["keys"]
        assert check(*seeds, "--cluster", "blue")["wrong"] == ["keys"]
        # The node has dropped all that, and says so.
        found = check()
        assert (set(found["wrong"]), "cluster" in found["note"]) == ({"keys"}, True)
        one.stop()
    assert "keys" in check("--keys", str(tmp_path / "missing"))["wrong"]


def test_a_node_that_was_started_without_the_keys(keys: Path) -> None:
    with node("one") as one:
        ready(one)
        assert check("--keys", str(keys))["wrong"] == ["keys"], "no firewall is to blame for its silence"
        one.stop()


def test_a_port_that_another_program_has() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as taken:
        taken.bind(("127.0.0.1", 0))
        found = check("--bind", f"127.0.0.1:{taken.getsockname()[1]}")
        assert found["wrong"] == ["bind", "nobody"]


def test_an_address_that_does_not_lead_here() -> None:
    with node("one") as one:
        address = ready(one)
        found = check(
            "--seeds", address, "--cluster", "default", "--advertise", address, "--bind", "127.0.0.1:0"
        )
        assert not found["wrong"], "the options of the running node are not those of a new one"
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as closed:
            closed.bind(("127.0.0.1", 0))
            port = closed.getsockname()[1]
        assert check("--advertise", f"127.0.0.1:{port}")["wrong"] == ["advertise"]
        beside = ("--bind", f"127.0.0.1:{port}", "--advertise")
        assert not check(*beside, f"127.0.0.1:{port}")["wrong"], "a new node, at its own address"
        assert check(*beside, address)["wrong"] == ["advertise"], "a new node, at that of the running one"
        one.stop()
    assert "advertise" in check("--advertise", f"127.0.0.1:{port}")["wrong"]


async def test_a_clock_that_jumps_and_a_process_that_stands_still(monkeypatch: pytest.MonkeyPatch) -> None:
    clocks = Clocks()
    right = time.time
    async with trio.open_nursery() as nursery:
        nursery.start_soon(clocks.watch)
        await eventually(lambda: clocks.paused, "it has looked")
        monkeypatch.setattr(time, "time", lambda: right() - 3600)
        time.sleep(0.6)
        await eventually(lambda: clocks.jumped < -3000, "it has looked again")
        nursery.cancel_scope.cancel()
    found = [each for each in judge_machine(read_machine(clocks)) if each.cause is Cause.CLOCK]
    assert "-3600.0 s" in found[0].text
    assert "stood still for" in found[1].text


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("http://one",), "does not begin with 'gossip://'"),
        (("--ask", "nobody"), "no node of cluster 'default' answers to that"),
        (("--bind", "nobody.invalid:1"), "does not resolve"),
    ],
)
def test_what_cannot_be_used_is_said(arguments: tuple[str, ...], words: str) -> None:
    result = invoke("check", *arguments)
    assert result.exit_code in (1, 2)
    assert words in result.stderr
