"""Commands that ask a running node: what they learn, that they change nothing, and who else can ask."""

from __future__ import annotations

import errno
import json
import os
import signal
import socket
import stat
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from gossipgroups import Config, open_coordinator
from gossipgroups.cli.query import local as local_nodes
from gossipgroups.cli.query.local import ANSWER_SECONDS, LocalNode, find_nodes
from gossipgroups.errors import GossipError, GroupNotCreated
from gossipgroups.runtime import admin_server as local_server
from gossipgroups.runtime import admin_socket as local_sockets
from gossipgroups.runtime.admin_socket import LocalSocket, list_sockets
from gossipgroups.testing import SimulatedNetwork
from tests.cli.test_commands import IN_A_TERMINAL, RUN, Process, invoke, run_code, running
from tests.support.waiting import LIMIT, eventually, wait_until

pytestmark = pytest.mark.skipif(not hasattr(socket, "AF_UNIX"), reason="this system has no Unix sockets")


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """The per-user directory of this test."""
    with tempfile.TemporaryDirectory(prefix="gg") as runtime:  # `tmp_path` may be too long for a socket
        monkeypatch.setenv("XDG_RUNTIME_DIR", runtime)
        yield Path(runtime, "gossipgroups")


def node(name: str, *options: str) -> Any:
    return running("node", "--json", "--member-id", name, "--group", "workers", *options)


def ready(process: Process) -> dict[str, Any]:
    started = process.event("Started")
    process.event("MemberJoinedGroup", member_id=started["member_id"])
    return started


def rows(*arguments: str) -> list[dict[str, Any]]:
    result = invoke(*arguments, "--json")
    assert result.exit_code == 0, result.output
    found: list[dict[str, Any]] = json.loads(result.stdout)
    return found


async def only_node() -> LocalNode:
    await eventually(list_sockets, "a socket")
    ((found,), silent) = await trio.to_thread.run_sync(find_nodes)
    assert not silent
    return found


# As a user sees it.


def test_fifty_looks_cause_no_event_anywhere() -> None:
    with node("one") as one:
        started = ready(one)
        with node("two") as two:
            ready(two)
            one.event("MemberJoinedGroup", member_id="two")
            wait_until(lambda: len(list_sockets()) == 2, "both answer")
            for _ in range(17):
                assert [row["name"] for row in rows("nodes")] == ["one", "two"]
                assert [row["member_ids"] for row in rows("groups")] == [["one", "two"]]
                assert [row["member_id"] for row in rows("members", "workers")] == ["one", "two"]
                assert [row["name"] for row in rows("nodes", "--seeds", started["address"])] == ["one", "two"]
            known = rows("nodes", "--all")
            assert [row["name"] for row in known] == ["one", "two"]
            for each in (two, one):
                status, rest, errors = each.stop()
                assert (status, errors) == (0, "")
                told = [json.loads(line)["event"] for line in rest.splitlines()]
                assert "NodeJoined" not in told
                assert "NodeSuspected" not in told
            assert known[0]["node_id"] == started["node_id"]
            assert not list_sockets()


def test_a_look_imports_little() -> None:
    """Two thirds of its time would be imports of what it does not need."""
    code = (
        "import sys; before = set(sys.modules); sys.argv[1:] = {}\n"
        "from gossipgroups.cli import main\n"
        "try: main()\n"
        "finally: print('\\n', *{{name.partition('.')[0] for name in set(sys.modules) - before}})"
    )
    with node("one") as one:
        ready(one)
        wait_until(lambda: len(list_sockets()) == 1, "it answers")
        for look in (["nodes"], ["groups"], ["members", "workers"]):
            done = run_code(code.format(look))
            assert "one" in done.stdout, done.stderr
            imported = set(done.stdout.splitlines()[-1].split())
            assert imported - sys.stdlib_module_names == {"gossipgroups", "click", "rich"}
            assert not imported & {"asyncio", "concurrent", "multiprocessing", "ssl", "unittest"}
            done = run_code(code.format([*look, "--json"]))
            assert "rich" not in done.stdout.splitlines()[-1].split()
        one.stop()


def test_a_look_says_whom_it_asked_and_how_to_ask_another() -> None:
    with node("one") as one:
        first = ready(one)
        shown = invoke("nodes")
        assert shown.stderr == f"asked one ({first['address']}, process {first['pid']})\n"
        with node("two") as two:
            second = ready(two)
            wait_until(lambda: len(list_sockets()) == 2, "both answer")
            shown = invoke("groups")
            assert "asked one (" in shown.stderr
            assert "--ask NAME asks another of the 2" in shown.stderr
            for name in ("two", second["node_id"], str(second["pid"])):
                assert "asked two (" in invoke("members", "workers", "--ask", name).stderr
            unknown = invoke("nodes", "--ask", "three")
            assert unknown.exit_code == 1
            assert "Those that do: 'one', 'two'" in unknown.stderr
            elsewhere = invoke("nodes", "--cluster", "blue", "--join-timeout", "0.2")
            assert elsewhere.exit_code == 1
            assert "no other node of cluster 'blue'" in elsewhere.stderr
            afar = invoke("nodes", "--seeds", first["address"])
            assert afar.stderr == f"asked one ({first['address']}) from afar\n"
            assert two.stop()[0] == 0
        one.event("NodeLeft", name="two")
        for option, names in (("--dead", ["two"]), ("--all", ["one", "two"])):
            shown = json.loads(invoke("nodes", option, "--json", "--seeds", first["address"]).stdout)
            assert [row["name"] for row in shown] == names
            assert 0 <= shown[-1]["status_seconds"] < LIMIT
        status, output, _ = one.stop()
        assert status == 0
        assert "NodeJoined" not in output, "a look from afar is no event"


def test_an_unknown_group_is_named_with_those_that_exist() -> None:
    with node("one") as one:
        ready(one)
        unknown = invoke("members", "workesr")
        assert unknown.exit_code == 1
        assert "group 'workesr' is not in cluster 'default': its groups are 'workers'" in unknown.stderr
        one.stop()


def test_without_a_cluster_it_is_that_of_the_nodes_here() -> None:
    with node("one", "--cluster", "prod") as one:
        ready(one)
        assert [row["name"] for row in rows("nodes")] == ["one"]
        assert invoke("check").exit_code == 0
        assert "cluster 'prod'" in invoke("members", "workesr").stderr
        assert "Those that do: 'one'" in invoke("nodes", "--ask", "three").stderr
        assert "of cluster 'default'" in invoke("groups", "--cluster", "default").stderr
        with node("two", "--cluster", "blue") as two:
            ready(two)
            wait_until(lambda: len(list_sockets()) == 2, "both answer")
            assert "nodes of 'blue', 'prod'" in invoke("check").stdout
            assert [row["name"] for row in rows("nodes", "--ask", "two")] == ["two"]
            assert invoke("check", "--ask", "two").exit_code == 0
            two.stop()
        one.stop()


def test_what_a_node_has_seen_of_the_others() -> None:
    with node("one", "--preset", "local") as one:
        ready(one)
        with node("two", "--preset", "local") as two, node("three", "--preset", "local") as three:
            ready(two)
            ready(three)
            wait_until(lambda: len(rows("nodes")) == 3, "all are there")
            wait_until(
                lambda: all(row["round_trip_seconds"] for row in rows("nodes") if row["name"] != "one"),
                "all have answered a ping",
            )
            (own,) = [row for row in rows("nodes") if row["name"] == "one"]
            assert (own["heard_seconds"], own["round_trip_seconds"], own["accusers"]) == (None, None, [])
            assert own["status_seconds"] >= 0
            assert invoke("nodes", "--dead").stdout == "none\n"
            two.popen.kill()
            two.end()
            one.event("NodeFailed", name="two")
            (dead,) = rows("nodes", "--dead")
            assert (dead["name"], dead["status"], dead["live"]) == ("two", "dead", False)
            assert dead["heard_seconds"] >= dead["status_seconds"] >= 0
            assert [row["name"] for row in rows("nodes")] == ["one", "three"]
            shown = invoke("nodes", "--dead").stdout.splitlines()
            assert shown[0].split() == [
                *("name", "address", "status", "node", "incarnation", "keys"),
                *("since", "heard", "round", "trip", "accused", "by"),
            ]
            three.stop()
        one.stop()


def test_a_process_that_hangs_is_named_and_another_one_asked() -> None:
    with node("one") as one:
        hanging = ready(one)["pid"]
        with node("two") as two:
            ready(two)
            wait_until(lambda: len(list_sockets()) == 2, "both answer")
            one.popen.send_signal(signal.SIGSTOP)
            try:
                shown = invoke("nodes", "--all")
                assert f"process {hanging} has not answered for {ANSWER_SECONDS:g} s" in shown.stderr
                assert "asked two (" in shown.stderr
                assert shown.exit_code == 0

                def accused() -> bool:
                    (suspect,) = [row for row in rows("nodes", "--all") if row["name"] == "one"]
                    accusers: list[str] = suspect["accusers"]
                    return bool(accusers) or not suspect["live"]

                wait_until(accused, "it is accused")
            finally:
                one.popen.send_signal(signal.SIGCONT)
            two.stop()
        one.stop()


def watch_a_death(command: tuple[str, ...]) -> int:
    """Watch two nodes that die one after the other. Returns the exit status."""
    with node("one", "--preset", "local") as one:
        ready(one)
        with node("two", "--preset", "local") as two:
            ready(two)
            wait_until(lambda: len(rows("nodes")) == 2, "both are there")
            with running("nodes", "--all", "--watch", "--ask", "one", command=command, TERM="xterm") as watch:
                watch.line("two")
                two.popen.kill()
                watch.line("dead")
                one.popen.kill()
                watch.line("does not run any more")
                return watch.stop(signal.SIGINT)[0]


def test_a_watch_shows_a_death_and_goes_on_without_the_node_that_it_asks() -> None:
    assert watch_a_death(RUN) == 130


def test_a_watch_in_a_terminal() -> None:
    watch_a_death(IN_A_TERMINAL)


def test_a_watch_prints_no_json() -> None:
    result = invoke("nodes", "--watch", "--json")
    assert (result.exit_code, "--watch prints no JSON" in result.stderr) == (2, True)


def test_an_answer_in_parts_is_read_to_its_end_after_a_process_that_hangs(
    home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = {"node_id": "1", "name": "one", "address": "", "cluster": "default", "pid": 2, "seconds": 1.0}

    def answer() -> None:
        connection, _ = talks.accept()
        with connection:
            connection.recv(4096)
            connection.sendall(b'{"version": 1, "rows": 1}\n')
            time.sleep(ANSWER_SECONDS * 1.2)  # the other one has been given up meanwhile
            connection.sendall(json.dumps(row).encode() + b"\n")

    home.mkdir(mode=0o700)
    hangs_path, talks_path = home / "1-00000000.sock", home / "2-00000000.sock"
    monkeypatch.setattr(local_nodes, "list_sockets", lambda: {hangs_path: 1, talks_path: 2})
    with socket.socket(socket.AF_UNIX) as hangs, socket.socket(socket.AF_UNIX) as talks:
        for listener, path in ((hangs, hangs_path), (talks, talks_path)):
            listener.bind(str(path))
            listener.listen()
        thread = threading.Thread(target=answer)
        thread.start()
        found, silent = find_nodes()
        thread.join()
    assert ([each.name for each in found], silent) == (["one"], [1])


# Who can ask, and what a coordinator costs.


async def test_only_the_user_can_open_the_socket(home: Path) -> None:
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        assert stat.S_IMODE(home.stat().st_mode) == 0o700
        assert stat.S_IMODE(asked.path.stat().st_mode) == 0o600
        assert asked.path.parent == home


@pytest.mark.skipif(not hasattr(os, "geteuid") or os.geteuid() != 0, reason="only root can be another user")
async def test_another_user_is_refused(home: Path) -> None:
    code = (
        "import os, socket, sys; os.setgroups([]); os.setgid(65534); os.setuid(65534); "
        "socket.socket(socket.AF_UNIX).connect(sys.argv[1])"
    )
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        for directory in (home, home.parent):
            directory.chmod(0o755)  # so that the socket itself must refuse
        done = await trio.run_process(
            [sys.executable, "-c", code, str(asked.path)], capture_stderr=True, check=False
        )
        assert b"PermissionError" in done.stderr


async def test_all_coordinators_of_a_process_share_one_socket() -> None:
    async with trio.open_nursery() as nursery:

        async def run(name: str, end: trio.Event, task_status: trio.TaskStatus[None]) -> None:
            async with open_coordinator(name, seeds=(), cluster=name):
                task_status.started()
                await end.wait()

        ends = [trio.Event() for _ in range(20)]
        for number, end in enumerate(ends):
            await nursery.start(run, f"host-{number}", end)
        await eventually(list_sockets, "a socket")
        assert len(list_sockets()) == 1
        running, _ = await trio.to_thread.run_sync(find_nodes)
        assert {each.name for each in running} == {f"host-{number}" for number in range(20)}
        path = running[0].path
        for end in ends[:-1]:  # the first one has served, so another must take its place
            end.set()
        with trio.fail_after(LIMIT):
            while [(each.name, each.path) for each in running] != [("host-19", path)]:
                running, _ = await trio.to_thread.run_sync(
                    find_nodes
                )  # none, if the one that serves ends meanwhile
        ends[-1].set()


async def test_time_goes_on_for_a_node_that_is_alone() -> None:
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        (before,) = await trio.to_thread.run_sync(asked.read, "nodes")
        await trio.sleep(0.5)
        (after,) = await trio.to_thread.run_sync(asked.read, "nodes")
        assert after["status_seconds"] >= before["status_seconds"] + 0.5


async def test_it_can_be_turned_off() -> None:
    async with open_coordinator("silent", seeds=(), config=Config.lan().but(local_socket=0)):
        async with open_coordinator("one", seeds=(), cluster="another"):
            assert (await only_node()).name == "one"
        assert not list_sockets()


async def test_there_is_none_in_virtual_time(autojump_clock: MockClock, home: Path) -> None:
    with SimulatedNetwork(seed=1):
        async with open_coordinator("one", seeds=()):
            await trio.sleep(100)
            assert not home.exists()


async def test_it_answers_in_the_run_of_the_program_too() -> None:
    async with open_coordinator("one", seeds=(), isolation="task"):
        asked = await only_node()
        assert [row["name"] for row in await trio.to_thread.run_sync(asked.read, "nodes")] == ["one"]


async def test_no_open_file_left_costs_only_the_answers(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(self: LocalSocket) -> None:
        refusals.append(self)
        raise OSError(errno.EMFILE, "Too many open files")

    refusals: list[LocalSocket] = []
    monkeypatch.setattr(local_server, "RETRY_SECONDS", 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(LocalSocket, "open", refuse)
        async with open_coordinator("one", seeds=()) as one:
            await eventually(lambda: len(refusals) > 2, "several attempts")
            assert await one.create_group("workers")
            assert not list_sockets()
            patch.undo()
            assert (await only_node()).name == "one"


async def test_a_path_may_be_longer_than_a_system_call_takes(
    monkeypatch: pytest.MonkeyPatch, home: Path
) -> None:
    if not Path("/proc/self/fd").exists():
        pytest.skip("only Linux has names for open directories")
    runtime = home.parent / ("long" * 40)
    runtime.mkdir(mode=0o700)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(runtime))
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        assert len(str(asked.path)) > 108
        assert len(await trio.to_thread.run_sync(asked.read, "nodes")) == 1


def test_what_a_crash_has_left_is_removed_at_the_next_start() -> None:
    with node("one") as one:
        ready(one)
        wait_until(list_sockets, "it answers")
        one.popen.kill()
        one.end()
        (left,) = list_sockets()
        assert invoke("nodes", "--join-timeout", "0.2").exit_code == 1
    with node("two") as two:
        ready(two)
        wait_until(lambda: left not in list_sockets(), "the old socket is gone")
        assert len(list_sockets()) == 1
        two.stop()


async def test_the_socket_of_a_process_that_only_looks_gone_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        monkeypatch.setattr(local_sockets, "is_gone", lambda pid: True)  # it is in another PID namespace
        other = LocalSocket()
        await trio.to_thread.run_sync(other.open)
        assert asked.path in list_sockets()
        await trio.to_thread.run_sync(other.close)


def test_a_socket_that_opens_too_late_stays_closed() -> None:
    late = LocalSocket()
    late.close()
    late.open()
    assert late.listener is None


def test_a_socket_is_opened_once_though_two_coordinators_ask_for_it(home: Path) -> None:
    shared = LocalSocket()
    shared.open()
    first = shared.listener
    shared.open()
    assert shared.listener is first is not None
    shared.close()


# What may come over the socket.


async def raw(path: Path, command_untrusted: bytes) -> dict[str, Any]:
    async with await trio.open_unix_socket(path) as stream:
        await stream.send_all(command_untrusted)
        received = b"".join([part async for part in stream])
    answer: dict[str, Any] = json.loads(received.splitlines()[0])
    return answer


@pytest.mark.parametrize(
    "command",
    [b"\n", b"[]\n", b"{}\n", b"\xff\n", b"[" * 4096, b'{"show": "secrets"}\n', b"1" * 4095 + b"\n"],
)
async def test_a_wrong_command_is_refused(command: bytes) -> None:
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        answer = await raw(asked.path, command)
        assert answer["version"] == 1
        assert answer["error"] == "InvalidValue"
        with pytest.raises(GroupNotCreated):
            await trio.to_thread.run_sync(asked.read, "members", "workers")
        with pytest.raises(GossipError, match="this release cannot show 'secrets'"):
            await trio.to_thread.run_sync(asked.read, "secrets")


async def test_who_says_nothing_does_not_hold_up_the_end(caplog: pytest.LogCaptureFixture) -> None:
    async with open_coordinator("one", seeds=()):
        asked = await only_node()
        streams = [await trio.open_unix_socket(asked.path) for _ in range(8)]
        began = time.monotonic()
    assert time.monotonic() - began < local_server.PATIENCE
    for stream in streams:
        await stream.aclose()
    with pytest.raises(GossipError, match="does not run any more"):
        await trio.to_thread.run_sync(asked.read, "nodes")
    assert not caplog.records


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
def test_a_forked_child_does_not_keep_the_socket() -> None:
    code = (
        "import os, sys, time\n"
        "from gossipgroups import get_coordinator\n"
        "from gossipgroups.runtime.admin_socket import list_sockets\n"
        "with get_coordinator('gossip:///', 'parent'):\n"
        "    while not list_sockets(): time.sleep(0.01)\n"
        "    parent = os.getpid()\n"
        "    if os.fork():\n"
        "        time.sleep(600)\n"
        "    os.kill(parent, 9)\n"
        "    print('the child runs', flush=True)\n"
        "    sys.stdin.read()\n"
        "    os._exit(0)\n"
    )
    with running("-W", "ignore", "-c", code, command=(sys.executable,)) as process:
        assert process.popen.stdin is not None
        with process.popen.stdin:  # its end ends the child
            process.line("the child runs")
            process.popen.wait()
            (left,) = list_sockets()
            with socket.socket(socket.AF_UNIX) as command, pytest.raises(ConnectionRefusedError):
                command.connect(str(left))


@pytest.mark.parametrize("fault", ["belongs to user", "others can write", "symbolic link"])
def test_commands_never_connect_to_sockets_in_an_unsafe_directory(home, fault):
    with closing(LocalSocket()) as planted:
        planted.open()
        assert list_sockets()
        if fault == "others can write":
            home.chmod(0o770)
        elif fault == "symbolic link":
            home.symlink_to(home.rename(home.with_name("target")))
        elif os.geteuid() == 0:
            os.chown(home, 65534, -1)
        else:
            pytest.skip("changing the owner requires root")

        for command in (["nodes"], ["groups"], ["members", "workers"], ["nodes", "--ask", "one"]):
            result = invoke(*command)
            assert result.exit_code == 1
            assert fault in result.output
        assert fault in invoke("check", "--json").stdout
        with pytest.raises(BlockingIOError):
            planted.listener.accept()
