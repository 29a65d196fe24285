"""A blocked event loop is reported, and a paused process is not."""

import subprocess
import sys
from types import SimpleNamespace

import pytest
import trio

import gossipgroups as gg
from gossipgroups.runtime.handle import EventLoop
from gossipgroups.runtime.loop_watchdog import watch_event_loop
from tests.conformance.hosts import Asyncio, Trio
from tests.support.waiting import LIMIT, wait_until


@pytest.mark.parametrize("busy_timeout", [0, 60])
async def test_each_hang_is_reported_once_and_a_pause_never(autojump_clock, nursery, caplog, busy_timeout):
    settings = SimpleNamespace(name="a", lease=None, config=gg.Config(busy_timeout=busy_timeout))
    handle, scheduled = SimpleNamespace(settings=settings), []
    nursery.start_soon(watch_event_loop, handle, EventLoop(scheduled.append, list))
    await trio.sleep(16)
    autojump_clock.jump(3600)
    await trio.sleep(1)
    for count in range(3):
        scheduled.pop()()
        await trio.sleep(59)
        assert (len(caplog.records), handle.blocked_seconds) == (count, 0)
        await trio.sleep(600)
        assert (len(caplog.records), len(scheduled)) == (count + 1, 1)
        assert handle.blocked_seconds >= 600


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
