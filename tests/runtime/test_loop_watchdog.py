"""A blocked event loop or an expired lease is reported, and a paused process is not."""

import subprocess
import sys
from types import FunctionType, SimpleNamespace

import pytest

import gossipgroups as gg
from gossipgroups.process.stacks import describe_frames, stack_reader
from gossipgroups.protocol.groups.rules import Join, Leave
from gossipgroups.runtime.handle import EventLoop
from gossipgroups.runtime.loop_watchdog import RECOVERY_INTERVAL, LoopWatchdog
from gossipgroups.runtime.node_status import NodeStatus
from tests.conformance.hosts import Asyncio, Trio
from tests.support.commands import invoke
from tests.support.waiting import LIMIT, wait_until


@pytest.mark.parametrize(("busy_timeout", "patience"), [(0, 10), (4, 4), (60, 10), (600, 10)])
def test_each_hang_is_reported_once_and_a_pause_never(caplog, busy_timeout, patience):
    def run_for(seconds):
        nonlocal now
        for _ in range(int(seconds * 4)):
            deadline = watchdog.step(now := now + 0.25, lambda one: marks.append(type(one.command)))
        return deadline - now

    settings = SimpleNamespace(name="a", lease=None, config=gg.Config(busy_timeout=busy_timeout))
    handle, scheduled, marks = SimpleNamespace(settings=settings, status=NodeStatus()), [], []
    watchdog = LoopWatchdog(handle, EventLoop(scheduled.append, list), bytes(8), now := 0)
    run_for(patience / 4)
    now += 3600
    run_for(0.25)
    for count in range(3):
        scheduled.pop()()
        assert run_for(0.25) > RECOVERY_INTERVAL
        assert (marks, handle.status.blocked_seconds) == ([Join, Leave] * count, 0)
        run_for(patience - 0.25)
        assert (len(caplog.records), handle.status.blocked_seconds) == (count, 0)
        run_for(patience / 4)
        assert handle.status.blocked_seconds == patience
        assert run_for(600) == pytest.approx(RECOVERY_INTERVAL)
        assert (len(caplog.records), len(scheduled)) == (count + 1, 1)
        assert marks == [Join, Leave] * count + [Join]
        assert handle.status.blocked_seconds >= 600


def test_stack_shows_the_application_between_a_server_and_a_client():
    def function_in(package):
        code = compile("lambda first, *rest: first(*rest)", package, "eval")
        return FunctionType(code, {"__name__": f"{package}.module"})()

    first, *rest = map(function_in, ["server"] * 9 + ["shop"] * 2 + ["client"] * 9 + ["pool"] * 2)
    frames = first(*rest, stack_reader())
    places = [place.partition(":")[0] for place in describe_frames(frames).split(" > ")]
    assert places[-7:] == ["...", "server", "...", "shop", "...", "client", "pool"]


@pytest.mark.long
@pytest.mark.parametrize("kind", [Trio, Asyncio])
def test_blocked_loop_shows_in_the_log_the_stats_and_check(kind, caplog, own_runtime_directory):
    def hang(member):
        wait_until(lambda: "has been blocked" in caplog.text)
        assert member.stats()["blocked_seconds"] >= 1
        command = [sys.executable, "-m", "gossipgroups.cli", "check", "--json"]
        return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)

    async def main():
        async with host.open("a", config=gg.Config(busy_timeout=1), seeds=None) as a:
            check = hang(a)
            await host.until(lambda: not a.stats()["blocked_seconds"])
        assert (check.returncode, "event loop of" in check.stdout) == (1, True)

    (host := kind()).run(main)
    assert "in hang" in caplog.text
    assert "set lease=" in caplog.text


@pytest.mark.long
def test_check_reports_an_expired_lease_until_the_member_is_back(own_runtime_directory):
    with (
        gg.get_coordinator("gossip://", "older"),
        gg.get_coordinator("gossip://", "a", lease=5) as coordinator,
    ):
        coordinator.join_group("g", create=True).get(LIMIT)
        wait_until(lambda: not coordinator.get_members("g").get(LIMIT))
        check = invoke("check")
        assert (check.exit_code, "its lease expired" in check.output) == (1, True)
        coordinator.renew_lease()
        wait_until(lambda: coordinator.get_members("g").get(LIMIT))
        assert "its lease" not in invoke("check").output
