"""Runs every example as documented and checks its output."""

import ast
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import gossipgroups.testing
from examples import property_test
from tests.conftest import without_shift
from tests.support.process import CAPTURED, spawned
from tests.support.waiting import LIMIT, address_of

EXAMPLES = Path(__file__).parents[2] / "examples"
SCRIPTS = sorted(path.name for path in EXAMPLES.glob("*.py") if path.name != "__init__.py")


def run(script: str, *arguments: str) -> list[str]:
    """Return an example's output lines, asserting that it succeeds with empty standard error."""
    result = subprocess.run(
        [sys.executable, str(EXAMPLES / script), *arguments],
        capture_output=True,
        text=True,
        timeout=4 * LIMIT,
        check=False,
    )
    assert (result.returncode, result.stderr) == (0, ""), result.stderr
    return result.stdout.splitlines()


@pytest.mark.parametrize("script", SCRIPTS)
def test_example_has_docstring_and_help(script: str) -> None:
    docstring = ast.get_docstring(ast.parse((EXAMPLES / script).read_text()))
    assert docstring, "every example needs a docstring"
    assert f"python examples/{script}" in docstring
    assert run(script, "--help")[0].startswith(f"usage: {script}")


def test_every_example_has_a_test() -> None:
    assert SCRIPTS == [
        "asyncio_watch.py",
        "blocking.py",
        "fenced_store.py",
        "first_group.py",
        "fleet.py",
        "many_agents.py",
        "property_test.py",
        "remote_calls.py",
        "sharded_search.py",
        "simulated_agent.py",
        "tooz_group.py",
        "tooz_watch.py",
    ]


@pytest.mark.long
def test_many_agents_help_each_other_before_and_after_a_kill() -> None:
    assert run("many_agents.py") == [
        "200 of 200 agents found help to review the manual and translate the manual",
        "killed a process with 67 agents",
        "133 of 133 agents found help to review the manual and translate the manual",
    ]


def check_first_group(lines: list[str]) -> None:
    assert lines[-1] == "host-1 callback: host-2 left workers (reason: left)"
    assert sorted(lines[:-1]) == [
        "host-1 callback: host-2 joined workers",
        "host-2 offers {'slots': 4}",
        "members: host-2",
    ]


def test_first_group_alone() -> None:
    check_first_group(run("first_group.py"))


def test_first_group_in_existing_cluster() -> None:
    with gossipgroups.get_coordinator("gossip://", "host-0") as seed:
        check_first_group(run("first_group.py", str(address_of(seed))))
        assert {node.name for node in seed.nodes()} == {"host-0", "host-1", "host-2"}


def test_asyncio_watch() -> None:
    url = f"gossip:///asyncio-watch-{os.getpid()}"
    command = [sys.executable, str(EXAMPLES / "asyncio_watch.py"), url, "--seconds", str(2 * LIMIT)]
    with spawned(*command, **CAPTURED) as first:
        assert first.stdout is not None
        label, first_id = first.stdout.readline().split()
        assert label == "members:"
        assert first_id.endswith(f"-{first.pid}")
        # Views coalesce, so each change must be printed before the next is made.
        with gossipgroups.get_coordinator(url, "other") as other:
            other.join_group("workers").get(LIMIT)
            assert first.stdout.readline() == "joined: other\n"
        assert first.stdout.readline() == "left: other\n"
        members = run("asyncio_watch.py", url, "--seconds", "0.1")[0].split()[1:]
        assert len(members) == 2
        assert first_id in members


def test_blocking() -> None:
    joined, offers = run("blocking.py")
    name = re.fullmatch(r"callback: (\S+-\d+) joined", joined)
    assert name, joined
    assert offers == f"{name[1]} offers {{'slots': 2}}"


def test_blocking_in_existing_cluster() -> None:
    with gossipgroups.get_coordinator("gossip:///pair?preset=local", "neighbour") as neighbour:
        neighbour.join_group("workers", "advice", create=True).get(LIMIT)
        lines = run("blocking.py", f"gossip://{address_of(neighbour)}/pair")
        assert lines[0] == "the group already exists"
        assert "neighbour offers advice" in lines
        assert neighbour.get_members("workers").get(LIMIT) == {"neighbour"}, "the example must leave on exit"


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_fenced_store_rejects_the_paused_writer() -> None:
    lines = run("fenced_store.py")
    stale, current = (int(lines[index].split()[-1]) for index in (0, 2))
    assert stale < current
    assert lines == [
        f"first reads offset 0 with token {stale}",
        "first is paused",
        f"second reads offset 0 with token {current}",
        "second saves offset 36",
        f"first cannot save offset 9: token {stale} is stale",
        "the stored offset is 36",
    ]


@pytest.mark.long
def test_fleet_serves_a_tenant_that_the_command_line_adds_and_stops_on_sigterm() -> None:
    url = f"gossip:///fleet-{os.getpid()}"
    command = [sys.executable, str(EXAMPLES / "fleet.py"), "ada", "summarise", "--url", url]
    add = [sys.executable, "-m", "gossipgroups.cli", "ask", "agents", "add-tenant", '"acme"', "--to", "ada"]
    with spawned(*command, stdout=subprocess.PIPE, text=True) as agent:
        with gossipgroups.get_coordinator(url) as observer:
            next(observer.views("agents", min_members=1))
        subprocess.run([*add, url, "--timeout", str(LIMIT)], capture_output=True, check=True)
        assert any(re.fullmatch(r"acme: [1-9]\d* done\n", line) for line in agent.stdout)
        agent.terminate()
        assert agent.wait(LIMIT) == -signal.SIGTERM


def test_sharded_search_survives_a_killed_worker() -> None:
    url = f"gossip:///sharded-search-{os.getpid()}"

    def start(word):
        command = [sys.executable, str(EXAMPLES / "sharded_search.py"), word, url]
        return stack.enter_context(spawned(*command, stdout=subprocess.PIPE, text=True))

    def result(process, workers):
        """Return the next result that the process prints for exactly these workers."""
        for line in process.stdout:
            matches, _, members = line.partition("; workers: ")
            pids = [int(member.rpartition("-")[2]) for member in members.split()]
            if sorted(pids) == sorted(worker.pid for worker in workers):
                return matches
        raise AssertionError("the worker has exited")

    with ExitStack() as stack:
        first, second = start("snowman"), start("chess")
        assert result(first, [first, second]) == "3 names contain 'snowman'"
        assert result(second, [first, second]) == "12 names contain 'chess'"
        first.kill()
        assert result(second, [second]) == "12 names contain 'chess'"


def test_simulated_agent() -> None:
    lines = run("simulated_agent.py", "--agents", "3", "--shards", "12", "--seed", "2")
    assert lines[0] == "3 agents own 12 shards:"
    assert re.fullmatch(r"agent-3 is gone, \d+\.\d virtual seconds later:", lines[4])
    before, after = ([set(line.split()[1:]) for line in part] for part in (lines[1:4], lines[5:]))
    for shares in before, after:
        assert sorted(int(shard) for share in shares for shard in share) == list(range(12))
    assert all(old <= new for old, new in zip(before[:2], after, strict=True))
    assert run("simulated_agent.py", "--agents", "3", "--shards", "12", "--seed", "2") == lines


def test_tooz_group_alone() -> None:
    (member,) = run("tooz_group.py", f"gossip:///tooz-group-{os.getpid()}")
    assert re.fullmatch(r"member: host-\d+", member)


def test_tooz_watch_alone() -> None:
    lines = run("tooz_watch.py", f"gossip:///tooz-watch-{os.getpid()}", "--seconds", "0.1")
    assert lines == ["watching workers"]


def test_tooz_watch_sees_tooz_group_join_and_leave() -> None:
    url = f"gossip:///tooz-both-{os.getpid()}"
    command = [sys.executable, str(EXAMPLES / "tooz_watch.py"), url, "--seconds", str(2 * LIMIT)]
    with spawned(*command, **CAPTURED) as watch:
        assert watch.stdout is not None
        assert watch.stdout.readline() == "watching workers\n"
        found, member = run("tooz_group.py", url)
        output, errors = watch.communicate(timeout=4 * LIMIT)
    name = member.removeprefix("member: ")
    assert found == "the group already exists"
    assert output.splitlines() == [f"joined: {name}", f"left: {name}"]
    assert (watch.returncode, errors) == (0, "")


@pytest.mark.long
def test_property_test_passes(monkeypatch) -> None:
    monkeypatch.setenv("CI", "true")  # makes hypothesis deterministic in the example's process
    assert run("property_test.py", "--schedules", "5")[-1].startswith("passed 5 fault schedules: every shard")


@pytest.mark.extended
def test_property_test_prints_reproducer_for_injected_bug(monkeypatch) -> None:
    monkeypatch.setenv("CI", "true")
    command = [sys.executable, str(EXAMPLES / "property_test.py"), "--defect"]
    found = subprocess.run(command, capture_output=True, text=True, timeout=4 * LIMIT, check=False)
    assert found.returncode == 1
    report = found.stderr
    assert "every_shard_has_one_owner does not hold" in report
    printed = "Schedule(" + report.rpartition("schedule=Schedule(")[2].rpartition(",\n)")[0]
    schedule = eval(printed, vars(gossipgroups.testing))  # noqa: S307
    assert sum(not isinstance(step, gossipgroups.testing.Wait) for step in schedule.steps) <= 5
    with without_shift(), pytest.raises(AssertionError, match="every_shard_has_one_owner"):
        property_test.play(schedule, has_defect=True)
