"""`gossipgroups node` as a daemon: inherited signal settings, failing streams, thread limits and PID 1."""

import json
import os
import pty
import resource
import shlex
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from gossipgroups import get_coordinator
from gossipgroups.cli.node import streams
from tests.support.commands import RUN, SECONDS, running, taken_port
from tests.support.process import is_running, spawned
from tests.support.waiting import wait_until

NODE = "node", "--alone", "--json", "--member-id", "daemon", "--group", "g"
only_on_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs prlimit or Linux's terminals")


def after(setup):
    """Return a command that runs the Python code `setup`, and then the command line."""
    code = f"import os, signal, sys\n{setup}\nfrom gossipgroups.cli import main\nmain()"
    return sys.executable, "-c", code


def on_change(script):
    return "--on-change", shlex.join(["sh", "-c", script])


@pytest.fixture
def full_pipe():
    """The ends of a pipe that blocks the next write."""
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writer, b"\n" * 4096)
    os.set_blocking(writer, True)
    with os.fdopen(reader) as lines, os.fdopen(writer, "w"):
        yield lines, writer


def events_in(path):
    return [json.loads(line) for line in path.read_text().split("\n")[:-1]]


def has_event(path, event, **values):
    return any(line.items() >= {"event": event, **values}.items() for line in events_in(path))


# Signals.


@pytest.mark.long
def test_ignored_sighup_stays_ignored():
    with running(*NODE, "--stdin", command=("nohup", *RUN)) as node:
        node.event("Started")
        node.popen.send_signal(signal.SIGHUP)
        node.send_line("create h")
        node.event("OperationDone", group_id="h")
        node.popen.terminate()
        assert node.event("Stopping")["cause"] == "SIGTERM"


@pytest.mark.long
def test_inherited_signal_settings_hide_neither_a_failed_command_nor_sigterm():
    setup = "signal.signal(signal.SIGCHLD, signal.SIG_IGN); signal.pthread_sigmask(signal.SIG_BLOCK, {15})"
    with running(*NODE, *on_change("exit 3"), command=after(setup)) as node:
        assert node.event("CommandFailed")["message"] == "exit status 3"
        assert node.stop()[0] == 0


@pytest.mark.long
@only_on_linux
@pytest.mark.parametrize("is_controlling", [True, False])
def test_closed_terminal_ends_the_node_gracefully(is_controlling):
    """A controlling terminal sends SIGHUP. Any other only ends the input, and makes writes fail with EIO."""
    master, terminal = pty.openpty()
    command = (*after("os.login_tty(0)"), *NODE) if is_controlling else (*RUN, *NODE, "--stdin")
    with spawned(*command, stdin=terminal, stdout=terminal, stderr=terminal) as node:
        os.close(terminal)
        with os.fdopen(master) as lines:
            assert any("MemberJoinedGroup" in line for line in lines)
        assert node.wait(SECONDS) == 0


@pytest.mark.usefixtures("lab")  # skips where namespaces cannot be created
def test_pid_1_reaps_orphans_and_keeps_the_status_of_its_command():
    # The command waits for an orphan to disappear, as a reload script waits for the old daemon.
    script = "pid=$(sleep 0.05 >/dev/null & echo $!); while kill -0 $pid 2>/dev/null; do :; done; exit 3"
    container = "unshare", "--pid", "--kill-child", *RUN
    with running(*NODE, "--stdin", *on_change(script), command=container) as node:
        assert node.event("Started")["pid"] == 1
        for number in range(3):
            assert node.event("CommandFailed")["message"] == "exit status 3"
            node.send_line(f"update g {number}")


# Streams.


def test_overflow_is_counted_and_order_preserved(full_pipe, monkeypatch):
    lines, writer = full_pipe
    monkeypatch.setattr(streams, "MAX_WRITES", 3)
    output = streams.Output(writer, "{} lost\n".format)
    output.write("first\n")
    wait_until(lambda: not output._queue, "the write to begin")
    for number in range(8):
        output.write(f"{number}\n")
    assert (output.drain(0), output.unwritten_count) == (False, 9)
    written = (line.strip() for line in lines if line != "\n")
    assert [next(written) for _ in range(5)] == ["first", "0", "1", "2", "5 lost"]
    output.write("more\n")
    assert next(written) == "more"
    assert (output.drain(SECONDS), output.unwritten_count) == (True, 0)


@pytest.mark.long
@only_on_linux
def test_output_resumes_after_a_full_disk_with_whole_lines_and_a_count(tmp_path):
    log, errors = tmp_path / "log", []
    setup = "from gossipgroups.cli.node import streams; streams.MAX_WRITES, streams.RETRY_INTERVAL = 9, 0.01"
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "bufsize": 1}
    with log.open("w") as file, spawned(*after(setup), *NODE, "--stdin", stdout=file, **pipes) as node:
        wait_until(lambda: has_event(log, "OperationDone"), "the join")
        limits = resource.prlimit(node.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(node.pid, resource.RLIMIT_FSIZE, (log.stat().st_size + 10, limits[1]))
        print("invalid", file=node.stdin)
        errors.append(node.stderr.readline())
        print("invalid\n" * 30 + "join last", file=node.stdin)
        with get_coordinator(f"gossip://{events_in(log)[0]['address']}", "peer") as peer:
            assert peer.views("last", min_members=1).get(SECONDS).members == {"daemon"}
            resource.prlimit(node.pid, resource.RLIMIT_FSIZE, limits)
            wait_until(lambda: has_event(log, "EventsLost"), "the output to resume")
        errors += node.communicate(timeout=SECONDS)[1].splitlines()
    assert (node.returncode, errors) == (0, ["WARNING: cannot write events: File too large; retrying\n"])
    events = events_in(log)
    written = sum(line["event"] == "OperationFailed" for line in events)
    assert 0 < 31 - written <= sum(line["count"] for line in events if line["event"] == "EventsLost")
    assert events[-1]["event"] == "Stopped"


@pytest.mark.long
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="requires /dev/full")
def test_events_that_are_unwritten_at_exit_are_counted():
    with open("/dev/full", "wb") as full:
        command = *RUN, "node", "--alone", "--stdin"
        result = subprocess.run(
            command, input=b"", stdout=full, stderr=subprocess.PIPE, timeout=SECONDS, check=False
        )
    assert result.returncode == 0
    assert result.stderr.decode().splitlines() == [
        "WARNING: cannot write events: No space left on device; retrying",
        "WARNING: 3 events were not written before exit",
    ]


@pytest.mark.long
def test_blocked_stderr_stops_neither_the_node_nor_its_exit(full_pipe, tmp_path):
    log = tmp_path / "log"
    setup = """
import logging, warnings
def complain(*_):
    logging.getLogger("gossipgroups").warning("logged")
    warnings.warn("warned")
    os.write(1, b'{"event": "Complained"}\\n')
signal.signal(signal.SIGUSR1, complain)
"""
    with log.open("a") as file, spawned(*after(setup), *NODE, stdout=file, stderr=full_pipe[1]) as node:
        wait_until(lambda: has_event(log, "Started"), "the node")
        node.send_signal(signal.SIGUSR1)
        wait_until(lambda: has_event(log, "Complained"), "the warnings")
        node.terminate()
        assert node.wait(SECONDS) == 0
    assert events_in(log)[-1]["event"] == "Stopped"


@pytest.mark.long
def test_blocked_stderr_does_not_keep_a_failed_node_from_exiting(full_pipe):
    holder, address = taken_port()
    with holder, spawned(*RUN, *NODE, "--bind", address, stderr=full_pipe[1]) as node:
        assert node.wait(SECONDS) == 1


@pytest.mark.long
def test_nonblocking_stdin_is_waited_for():
    with running(*NODE, "--stdin", command=after("os.set_blocking(0, False)")) as node:
        node.event("OperationDone", group_id="g")
        for group in "abc":
            node.send_line(f"create {group}")
            node.event("OperationDone", group_id=group)


# Thread limits.

THREAD_LIMIT = """
import threading, trio._core._thread_cache as cache
start, cache.IDLE_TIMEOUT = threading.Thread.start, 0
def start_unless_limited(thread):
    # The gossip thread's own needs are tested with the library.
    if os.path.exists(os.environ["LIMITED"]) and threading.current_thread() is threading.main_thread():
        raise RuntimeError("can't start new thread")
    start(thread)
threading.Thread.start = start_unless_limited
cache.THREAD_CACHE._idle_workers = type("Empty", (dict,), {"popitem": lambda self: {}.popitem()})()
vars(os).pop("pidfd_open", None)  # as on old kernels, where trio waits for a process in a thread
"""


@pytest.mark.long
def test_node_works_at_the_thread_limit_and_retries_its_command(tmp_path):
    limited, views, pid = tmp_path / "limited", tmp_path / "views", tmp_path / "pid"
    views.touch()
    script = f"cat >> {views}; if grep -q new {views}; then echo $$ > {pid}; exec sleep 600; fi"
    arguments = *NODE, "--stdin", "--http", "0", *on_change(script)
    with running(*arguments, command=after(THREAD_LIMIT), LIMITED=str(limited)) as node:
        wait_until(lambda: events_in(views), "the first run")
        limited.touch()
        node.send_line('update g "new"')
        assert node.event("CommandFailed")["message"] == "cannot start sh: can't start new thread"
        node.send_line("create h")
        node.event("OperationDone", group_id="h")
        limited.unlink()
        wait_until(lambda: pid.exists() and pid.read_text(), "the retry")
        limited.touch()
        status, rest, errors = node.stop()
    assert (status, errors, json.loads(rest.splitlines()[-1])["event"]) == (0, "", "Stopped")
    assert events_in(views)[-1]["capabilities"] == {"daemon": "new"}
    assert not is_running(int(pid.read_text()))
