"""Command-line parsing, output and exit statuses, and end-to-end runs of the demo."""

import dataclasses
import fcntl
import json
import os
import re
import signal
import subprocess
import sys
import time
from array import array
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from termios import FIONREAD
from typing import IO, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import gossipgroups
from gossipgroups import events
from gossipgroups.cli.demo.steps import NODES_KNOWN, ObservedChange, StepLog
from gossipgroups.cli.node.operations import Operation, parse_operation
from gossipgroups.cli.node.output import text_line
from gossipgroups.cli.options import node_options, observer_options
from gossipgroups.errors import InvalidValue
from gossipgroups.formatting.rows import MAX_DEPTH, plain
from gossipgroups.formatting.text import printable
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.registers import decode_capabilities
from tests.support.commands import (
    CONTROL,
    ESCAPES,
    IN_A_TERMINAL,
    RUN,
    SECONDS,
    connection_of,
    invoke,
    run_code,
    running,
    taken_port,
)
from tests.support.process import CAPTURED, is_running, spawned
from tests.support.waiting import free_port, wait_until

# Under nohup, children would inherit an ignored SIGHUP. They do not inherit a handler.
if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)


# Startup, help and missing dependencies.


@pytest.mark.long
@pytest.mark.parametrize(("module", "arguments"), [("click", ["node"]), ("rich", ["demo"])])
def test_missing_cli_extra_prints_install_command(module: str, arguments: list[str]) -> None:
    code = (
        f"import sys; sys.modules[{module!r}] = None; sys.argv[1:] = {arguments!r}; "
        "from gossipgroups.cli import main; main()"
    )
    result = run_code(code)
    assert result.returncode == 2
    assert "install it with: pip install '.[cli]'" in result.stderr
    assert module in result.stderr
    assert "Traceback" not in result.stderr
    assert result.stdout == ""


def test_another_missing_module_is_not_blamed_on_the_extra() -> None:
    result = run_code(
        "import sys; sys.modules['msgpack'] = None; sys.argv[1:] = ['node']; "
        "from gossipgroups.cli import main; main()"
    )
    assert result.returncode == 1
    assert "msgpack" in result.stderr
    assert "install it with" not in result.stderr


def test_version() -> None:
    result = invoke("--version")
    assert result.exit_code == 0
    assert gossipgroups.__version__ in result.output


@pytest.mark.parametrize(
    "arguments",
    [
        (),
        ("demo",),
        ("node",),
        ("members",),
        ("groups",),
        ("nodes",),
        ("jobs",),
        ("ask",),
        ("keygen",),
        ("keys",),
        ("keys", "add"),
    ],
)
def test_help_is_well_formatted(arguments: tuple[str, ...]) -> None:
    result = invoke(*arguments, "--help")
    assert result.exit_code == 0
    assert "Usage: " in result.output
    assert all(len(line) <= 100 for line in result.output.splitlines())
    assert "\\b" not in result.output
    examples = [
        line for line in result.output.splitlines() if line.startswith("  ") and "gossipgroups " in line
    ]
    assert all(line.count("gossipgroups ") == 1 for line in examples), "one example per line"


# Options.


def test_seeds_are_separated_by_commas_and_repeatable() -> None:
    connection = connection_of(node_options, "--seeds", "a:1,b:2", "--seeds", "c:3")
    assert connection.seeds == ("a:1", "b:2", "c:3")


def test_seeds_default_to_local_discovery() -> None:
    assert connection_of(node_options).seeds is None


def test_options_override_environment_variables() -> None:
    environment = {
        "GOSSIPGROUPS_SEEDS": "a:1,b:2 c:3",
        "GOSSIPGROUPS_CLUSTER": "blue",
        "GOSSIPGROUPS_BIND": "127.0.0.1:7946",
    }
    read = connection_of(node_options, **environment)
    assert (read.seeds, read.cluster, read.bind) == (("a:1", "b:2", "c:3"), "blue", "127.0.0.1:7946")
    overridden = connection_of(node_options, "--cluster", "red", "--seeds", "d:4", **environment)
    assert (overridden.seeds, overridden.cluster) == (("d:4",), "red")


def test_query_commands_ignore_bind_environment_variable() -> None:
    assert connection_of(observer_options, GOSSIPGROUPS_BIND="127.0.0.1:7946").bind is None
    assert connection_of(observer_options, GOSSIPGROUPS_ADVERTISE="pod:7946").advertise is None
    node = connection_of(node_options, "--bind", ":7946", GOSSIPGROUPS_ADVERTISE="pod:7946")
    assert node.advertise == "pod:7946"
    assert connection_of(observer_options, "--bind", "127.0.0.1:1").bind == "127.0.0.1:1"


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (("node", "--group", "g", "--capabilities", "{"), "not JSON"),
        (("node", "--capabilities", "{}"), "requires --group"),
        (("node", "--preset", "moon"), "moon"),
        (("demo", "--nodes", "2"), "3<=x<=64"),
        (("members",), "GROUP"),
    ],
)
def test_usage_errors_exit_with_status_2(arguments: tuple[str, ...], expected: str) -> None:
    result = invoke(*arguments)
    assert result.exit_code == 2
    assert expected in result.output


def test_runtime_errors_print_one_line_and_exit_1() -> None:
    holder, address = taken_port()
    with holder:
        unreachable = invoke("node", "--seeds", address, "--join-timeout", "0.2")
        in_use = invoke("node", "--alone", "--bind", address)
    for result, expected in (
        (unreachable, f"no seed replied within 0.2 s (tried {address})"),
        (in_use, f"cannot bind UDP {address}"),
        (invoke("node", "--seeds", "127.0.0.1:x"), "invalid seed address '127.0.0.1:x'"),
        (invoke("node", "--alone", "--member-id", "x" * 256), "the limit is 255"),
        (invoke("members", "g", "--cluster", ""), "cluster is empty"),
    ):
        assert result.exit_code == 1
        assert result.stdout == ""
        assert expected in result.stderr
        assert result.stderr.startswith("Error: ")
        assert len(result.stderr.splitlines()) == 1
        assert "start_alone" not in result.stderr, "the advice must name flags, not Python arguments"


# Output formatting.


def event_classes() -> list[type[events.Event]]:
    found = [
        item for item in vars(events).values() if isinstance(item, type) and issubclass(item, events.Event)
    ]
    return [item for item in found if item not in (events.Event, events.GroupEvent, events.NodeEvent)]


SAMPLES: dict[str, Any] = {
    "group_id": "g",
    "converged": True,
    "member_id": "m",
    "reason": "failed",
    "node_id": b"\x01" * 8,
    "name": "n",
    "address": Address("::1", 7),
    "count": 3,
    "capabilities": {"slots": 4},
    "accuser": "n2",
    "told_by": None,
}


@pytest.mark.parametrize("kind", event_classes())
def test_every_event_has_a_text_format(kind: type[events.Event]) -> None:
    values = {item.name: SAMPLES[item.name] for item in dataclasses.fields(kind)}
    line = text_line(kind.__name__, values)
    assert line is not None
    assert "not converged" not in line
    assert "None" not in line
    if "converged" in values:
        assert "(not converged)" in str(text_line(kind.__name__, values | {"converged": False}))


@given(st.text())
def test_control_characters_in_names_are_escaped(name: str) -> None:
    shown = printable(name)
    assert shown.isprintable()
    assert shown == name or not name.isprintable()
    line = text_line("NodeJoined", {"name": name, "address": Address("127.0.0.1", 1)})
    assert line is not None
    assert line.isprintable()


def test_undecodable_bytes_are_escaped() -> None:
    assert printable(b"a\xff\x1b[2J".decode("utf-8", "surrogateescape")) == r"a\udcff\x1b[2J"


capabilities = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text() | st.binary(),
    lambda inner: st.lists(inner) | st.dictionaries(st.text() | st.integers() | st.binary(), inner),
    max_leaves=10,
)


@pytest.mark.long
@given(capabilities)
def test_capabilities_serialise_to_strict_json(value: object) -> None:
    json.dumps(plain(value), allow_nan=False)


def test_hostile_capabilities_do_not_exhaust_the_stack() -> None:
    deep = decode_capabilities(b"\x91" * 511 + b"\xc0")
    assert json.dumps(plain(deep)).count("[") == MAX_DEPTH


# Operations.


@pytest.mark.parametrize(
    ("line", "operation"),
    [
        ("create workers", Operation("create", "workers")),
        ("  join   workers  ", Operation("join", "workers")),
        ('join workers {"slots": [1, 2]}', Operation("join", "workers", {"slots": [1, 2]})),
        ("update workers null", Operation("update", "workers")),
        ('["join", "my group", {"slots": 4}]', Operation("join", "my group", {"slots": 4})),
        ('["leave", "my group"]', Operation("leave", "my group")),
    ],
)
def test_valid_operations_are_parsed(line: str, operation: Operation) -> None:
    assert parse_operation(line) == operation


@pytest.mark.parametrize(
    "line",
    ["join", "jump workers", "create workers {}", "join workers {", "[", "[1, 2]", '["join"]', "[" * 100_000],
)
def test_invalid_operations_are_rejected(line: str) -> None:
    with pytest.raises(InvalidValue, match="line"):
        parse_operation(line)


@given(st.text())
def test_operation_parser_raises_only_invalid_value(line: str) -> None:
    with suppress(InvalidValue):
        assert isinstance(parse_operation(line), Operation)


# The step log, which decides whether the demo passed.

JOINED, FAILED = ObservedChange("MemberJoinedGroup", "m"), ObservedChange("MemberLeftGroup", "m", "failed")


def test_step_log_records_latencies_of_successful_run() -> None:
    log = StepLog()
    found = log.expect("found", ObservedChange(NODES_KNOWN), ["a", "b"], caused_at=1.0)
    joined = log.expect("m joined", JOINED, ["a", "b"])
    for observer, at in (("a", 1.5), ("b", 1.25)):
        log.add_report(observer, ObservedChange(NODES_KNOWN), at)
        log.add_report(observer, JOINED, at + 1)
    assert found.is_complete
    assert not joined.is_complete, "the start time is still unknown"
    joined.caused_at = 2.0
    assert joined.is_complete
    assert joined.latencies() == {"b": 250.0, "a": 500.0}
    assert list(joined.latencies()) == ["b", "a"]
    row = joined.row()
    assert (row["first_observer"], row["first_ms"], row["last_observer"], row["last_ms"]) == (
        "b",
        250,
        "a",
        500,
    )
    assert log.find_faults() == []


def test_step_log_lists_missing_observers() -> None:
    log = StepLog()
    step = log.expect("m joined", JOINED, ["a", "b", "c"], caused_at=0.0)
    log.add_report("b", JOINED, 1.0)
    assert step.missing == ("a", "c")
    assert log.find_faults() == ["not received by a, c: m joined"]


@pytest.mark.parametrize(
    ("reported", "fault"),
    [
        ([FAILED, JOINED], "a received 'm left (failed)' but expected 'm joined'"),
        ([JOINED, JOINED, FAILED], "a received 'm joined' but expected 'm left (failed)'"),
        ([JOINED, FAILED, JOINED], "a received 'm joined' but expected nothing"),
        (
            [JOINED, ObservedChange("MemberLeftGroup", "m", "left")],
            "a received 'm left' but expected 'm left (failed)'",
        ),
    ],
)
def test_step_log_detects_reordered_duplicate_and_wrong_events(
    reported: list[ObservedChange], fault: str
) -> None:
    log = StepLog()
    log.expect("m joined", JOINED, ["a"], caused_at=0.0)
    log.expect("m killed", FAILED, ["a"], caused_at=1.0)
    for item in reported:
        log.add_report("a", item, 2.0)
    assert fault in log.find_faults()


def test_step_log_detects_unconverged_events() -> None:
    log = StepLog()
    log.expect("m joined", JOINED, ["a"], caused_at=0.0)
    log.add_report("a", JOINED, 1.0, converged=False)
    assert log.find_faults() == ["a received 'm joined' before it converged"]


# Nodes and observers, as processes.


@pytest.mark.long
def test_node_starts_alone_when_no_seed_replies() -> None:
    seed = f"127.0.0.1:{free_port()}"
    with running("node", "--json", "--alone", "--seeds", seed, "--member-id", "first") as first:
        assert json.loads(first.line())["event"] == "Started"
        with running("node", "--json", "--alone", "--bind", seed, "--member-id", "seed"):
            first.event("NodeJoined", name="seed")


def test_node_lifecycle_and_queries_end_to_end() -> None:
    with running("node", "--json", "--alone", "--member-id", "first", "--group", "workers") as first:
        started = json.loads(first.line())
        assert started["event"] == "Started"
        assert started["member_id"] == "first"
        assert started["cluster"] == "default"
        assert re.fullmatch(r"127\.0\.0\.1:\d+", started["address"])
        assert re.fullmatch("[0-9a-f]{16}", started["node_id"])
        assert started["nodes"] == {started["node_id"]: "first"}
        assert started["pid"] == first.popen.pid
        assert 0 < started["monotonic"] <= time.monotonic()
        first.event("MemberJoinedGroup", group_id="workers", member_id="first", converged=True)
        arguments = ("--member-id", "second", "--group", "workers", "--capabilities", '{"slots": 4}')
        with running("node", *arguments, "--seeds", started["address"]) as second:
            assert " second listens on 127.0.0.1:" in second.line()
            second.line("workers: second joined")
            first.event("NodeJoined", name="second")
            first.event("MemberJoinedGroup", group_id="workers", member_id="second", converged=True)

            seeds = ("--seeds", started["address"])
            shown = invoke("members", "workers", *seeds)
            assert shown.exit_code == 0, shown.output
            rows = shown.stdout.splitlines()
            assert rows[0].split() == ["member", "address", "status", "node", "capabilities"]
            assert [row.split()[0] for row in rows[2:]] == ["first", "second"]
            assert '{"slots": 4}' in rows[3]
            assert not CONTROL.search(shown.stdout.replace("\n", ""))
            reported = json.loads(invoke("members", "workers", "--json", *seeds).stdout)
            assert [(row["member_id"], row["capabilities"]) for row in reported] == [
                ("first", None),
                ("second", {"slots": 4}),
            ]
            assert reported[0]["node_id"] == started["node_id"]
            assert json.loads(invoke("groups", "--json", *seeds).stdout) == [
                {"group_id": "workers", "members": 2, "member_ids": ["first", "second"]}
            ]
            assert "first, second" in invoke("groups", *seeds).stdout
            nodes = json.loads(invoke("nodes", "--json", *seeds).stdout)
            assert [(row["name"], row["status"]) for row in nodes] == [
                ("first", "alive"),
                ("second", "alive"),
            ]
            everyone = json.loads(invoke("nodes", "--all", "--json", *seeds).stdout)
            assert [row["name"] for row in everyone] == ["first", "second"], "queries must not add nodes"
            unknown = invoke("members", "workesr", *seeds)
            assert unknown.exit_code == 1
            assert "group 'workesr' is not in cluster 'default': its groups are 'workers'" in unknown.stderr

            status, rest, errors = second.stop(signal.SIGINT)
            assert (status, errors) == (0, "")
            assert rest.splitlines()[-1].endswith("stopped")
        first.event("MemberLeftGroup", group_id="workers", member_id="second", reason="left", converged=True)
        status, rest, errors = first.stop(signal.SIGTERM)
        assert (status, errors) == (0, "")
        assert [json.loads(line)["event"] for line in rest.splitlines()[-2:]] == ["Stopping", "Stopped"]


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_second_signal_does_not_interrupt_graceful_leave(number: int) -> None:
    with running("node", "--json", "--alone", "--member-id", "first") as first:
        seeds = ("--seeds", first.event("Started")["address"], "--preset", "local")
        with running("node", "--json", "--member-id", "second", *seeds) as second:
            second.event("Started")
            first.popen.send_signal(signal.SIGSTOP)  # delays the leave
            os.waitpid(first.popen.pid, os.WUNTRACED)  # until then, its gossip thread could still confirm it
            second.popen.send_signal(number)
            second.event("Stopping")
            status, rest, _ = second.stop(number)
            assert status == 0
            assert [json.loads(line)["event"] for line in rest.splitlines()][-1] == "Stopped"


@pytest.mark.long
def test_duplicate_group_option_joins_and_prints_once() -> None:
    twice = ("--group", "g", "--group", "g", "--watch", "g", "--watch", "g")
    with running("node", "--json", "--alone", "--member-id", "m", *twice) as node:
        node.event("OperationDone", operation="join", group_id="g")
        status, rest, errors = node.stop()
        assert (status, errors) == (0, "")
        seen = [json.loads(line)["event"] for line in [*node.seen, *rest.splitlines()]]
        assert seen.count("MemberJoinedGroup") == 1


@pytest.mark.parametrize("seeds", ["", ",", " , "])
def test_empty_seeds_are_refused(seeds: str) -> None:
    result = invoke("node", "--seeds", seeds)
    assert result.exit_code == 2
    assert "--seeds is empty" in result.output


def test_stdin_option_rejects_closed_standard_input() -> None:
    script = "import os, sys; os.close(0); os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
    arguments = ["-m", "gossipgroups.cli", "node", "--alone", "--stdin"]
    result = subprocess.run(
        [sys.executable, "-c", script, *arguments],
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    assert result.returncode == 2
    assert "standard input is closed" in result.stderr


@pytest.mark.long
def test_node_runs_stdin_operations_and_exits_at_eof() -> None:
    with running("node", "--json", "--alone", "--stdin", "--member-id", "m", "--watch", "g") as node:
        node.event("Started")
        node.send_line("create g")
        node.event("OperationStarted", operation="create", group_id="g")
        node.event("OperationDone", operation="create", group_id="g", converged=True)
        node.send_line('join g {"slots": 4}')
        node.event("MemberJoinedGroup", group_id="g", member_id="m")
        node.send_line('join g {"slots": 4}')
        refused = node.event("OperationFailed")
        assert refused["error"] == "MemberAlreadyJoined"
        node.send_line("dance g")
        assert "invalid operation" in node.event("OperationFailed")["message"]
        node.send_line("join other")
        node.event("OperationDone", operation="join", group_id="other")
        node.send_line("update g 5")
        node.event("MemberCapabilitiesUpdated", group_id="g", member_id="m", capabilities=5)
        node.send_line("leave g")
        node.event("MemberLeftGroup", group_id="g", member_id="m", reason="left")
        node.send_line("delete g")
        node.event("GroupDeleted", group_id="g")
        assert node.popen.stdin is not None
        node.popen.stdin.close()
        node.event("Stopped")
        status, _, errors = node.end()
        assert (status, errors) == (0, "")
        seen = [json.loads(line) for line in node.seen]
        joins = [(item["group_id"]) for item in seen if item["event"] == "MemberJoinedGroup"]
        assert joins == ["g"], "only the watched group's join should be printed, once"


@pytest.mark.long
def test_node_exits_on_broken_stdout_pipe() -> None:
    arguments = [*RUN, "node", "--alone", "--stdin", "--json"]
    with spawned(*arguments, stdin=subprocess.PIPE, **CAPTURED) as node:
        assert node.stdin is not None
        assert node.stdout is not None
        assert node.stderr is not None
        assert "Started" in node.stdout.readline()
        node.stdout.close()
        node.stdin.write("create g\n")
        node.stdin.flush()
        assert node.wait(SECONDS) == 1
        assert node.stderr.read() == ""


@contextmanager
def node_with_full_stdout(*, blocking: bool) -> Iterator[tuple[subprocess.Popen[str], IO[str]]]:
    """Yield a node that consumed operations while its stdout was full, and the pipe's read end."""
    reader, writer = os.pipe()
    capacity = fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    os.write(writer, b"full".ljust(capacity - 1) + b"\n")
    os.set_blocking(writer, blocking)
    arguments = [*RUN, "node", "--alone", "--stdin", "--json", "--cluster", "unread"]
    with (
        os.fdopen(reader) as lines,
        spawned(*arguments, stdin=subprocess.PIPE, stdout=writer, text=True) as node,
    ):
        os.close(writer)
        assert node.stdin is not None
        commands = node.stdin
        commands.writelines(f"create g{number}\n" for number in range(60))
        commands.flush()
        pending = array("i", [1])
        wait_until(lambda: not fcntl.ioctl(commands, FIONREAD, pending) and not pending[0], "commands")
        yield node, lines


@pytest.mark.long
@pytest.mark.skipif(not hasattr(fcntl, "F_SETPIPE_SZ"), reason="resizing a pipe requires Linux")
def test_full_stdout_does_not_block_shutdown() -> None:
    with node_with_full_stdout(blocking=True) as (node, _):
        node.send_signal(signal.SIGTERM)
        assert node.wait(SECONDS) == 0


@pytest.mark.long
@pytest.mark.skipif(not hasattr(fcntl, "F_SETPIPE_SZ"), reason="resizing a pipe requires Linux")
def test_full_nonblocking_stdout_loses_no_lines() -> None:
    with node_with_full_stdout(blocking=False) as (node, lines):
        assert next(lines).startswith("full")
        reported = [json.loads(next(lines))]
        while reported[-1].get("group_id") != "g59":
            reported.append(json.loads(next(lines)))
        node.send_signal(signal.SIGTERM)
        assert json.loads(list(lines)[-1])["event"] == "Stopped"
        assert node.wait(SECONDS) == 0


@pytest.mark.long
def test_node_runs_with_closed_stdout() -> None:
    script = "import os, sys; os.close(1); os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
    arguments = [sys.executable, "-c", script, "-m", "gossipgroups.cli", "node", "--alone", "--stdin"]
    result = subprocess.run(
        arguments, input="create g\n", capture_output=True, text=True, timeout=SECONDS, check=False
    )
    assert (result.returncode, result.stderr) == (0, "")


def test_query_fails_when_no_node_is_found() -> None:
    result = invoke("groups", "--cluster", "nobody-is-here")
    assert result.exit_code == 1
    assert "no other node of cluster 'nobody-is-here' was found" in result.stderr


# The demo.


@pytest.mark.long
def test_demo_delivers_all_events_in_order() -> None:
    with running("demo") as demo:
        status, output, errors = demo.end()
    assert status == 0, output + errors
    assert not CONTROL.search(output.replace("\n", ""))
    table = output.splitlines()[-14:]
    steps = ["all found each other", "group created", *(f"node-{number} joined " for number in range(1, 6))]
    steps += ["node-1 killed (kill -9)", "node-1 joined again", "node-5 stopped (EOF)"]
    for step, row in zip(steps, table[2:], strict=False):
        assert row.startswith(step)
        reported, total = re.findall(r"(\d+) of (\d+)", row)[0]
        assert reported == total == ("4" if "killed" in step or "stopped" in step else "5")
    assert "9 changes, 43 callbacks, all delivered in order" in table[-1]
    callbacks = re.findall(r"(node-\d) received: (node-\d (?:joined|left.*)), after ([\d.]+) ms", output)
    for observer in ("node-2", "node-3", "node-4"):
        assert [event for name, event, _ in callbacks if name == observer] == [
            *(f"node-{number} joined" for number in range(1, 6)),
            "node-1 left (failed)",
            "node-1 joined",
            "node-5 left",
        ]
    pids = [int(pid) for pid in re.findall(r"started: process (\d+)", output)]
    assert len(set(pids)) == 6
    assert not any(is_running(pid) for pid in pids)


@pytest.mark.long
def test_demo_prints_json_report() -> None:
    result = invoke("demo", "--nodes", "3", "--preset", "local", "--json")
    assert result.exit_code == 0, result.output
    reported = json.loads(result.stdout)
    assert (reported["ok"], reported["nodes"], reported["faults"]) == (True, 3, [])
    killed = next(step for step in reported["steps"] if step["reason"] == "failed")
    assert (killed["member_id"], killed["observers"], killed["missing"]) == ("node-1", 2, [])
    assert set(killed["ms"]) == {"node-2", "node-3"}
    assert killed["first_ms"] <= killed["last_ms"]


@pytest.mark.long
def test_demo_fails_when_a_child_dies_unexpectedly() -> None:
    with running("demo", "--nodes", "3") as demo:
        victim = demo.line("node-3 started: process")
        demo.line("node-1: create demo")
        os.kill(int(victim.split("process ")[1].split(",")[0]), signal.SIGKILL)
        status, output, _ = demo.end()
    assert status == 1
    assert "some events were missing or out of order" in output
    assert re.search(r"node-3 exited unexpectedly with status -9|node-3 no longer accepts", output)
    assert "all delivered" not in output


@pytest.mark.long
def test_ctrl_c_stops_demo_and_its_children() -> None:
    with running("demo", "--nodes", "3", command=IN_A_TERMINAL, TERM="xterm") as demo:
        demo.line("node-1: join demo")
        demo.send_line("\x03")
        status, rest, _ = demo.end()
    assert status == 130
    output = "\n".join([*demo.seen, rest])
    assert ESCAPES.search(output)
    assert "interrupted" in rest
    pids = {int(found) for found in re.findall(r"node-\d +(\d+) +127", ESCAPES.sub("", output))}
    assert len(pids) == 3
    assert not any(is_running(pid) for pid in pids)


def test_killed_demo_leaves_no_orphans() -> None:
    with running("demo", "--nodes", "3") as demo:
        demo.line("node-1: create demo")
        pids = [int(found) for found in re.findall(r"process (\d+)", "\n".join(demo.seen))]
        assert len(pids) == 3
        demo.stop(signal.SIGKILL)
        wait_until(lambda: not any(is_running(pid) for pid in pids), "the processes to exit")
