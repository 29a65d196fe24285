"""Applications and supervisors find out when a coordinator crashes."""

import asyncio
import signal
import socket
import sys

import pytest
import trio

from gossipgroups import Config, CoordinatorClosed, SeedsUnreachable, get_coordinator, open_coordinator
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.calls import Operation
from tests.support.commands import running
from tests.support.waiting import LIMIT

URL = "gossip:///crashes?preset=local"
CRASH_ON_SIGUSR1 = """
import signal
from gossipgroups.cli import main
from gossipgroups.protocol.node import Node
signal.signal(signal.SIGUSR1, lambda *_: setattr(Node, "tick", lambda *_: 1 / 0))
main()
"""


def crash(monkeypatch, error):
    def tick(*_):
        raise error

    monkeypatch.setattr(Node, "tick", tick)


@pytest.mark.parametrize("isolation", ["thread", "task"])
@pytest.mark.parametrize("kind", [OverflowError, OSError, MemoryError])
async def test_wait_stopped_raises_the_cause_in_trio(isolation, kind, monkeypatch):
    async with open_coordinator("one", seeds=(), isolation=isolation, config=Config.local()) as coordinator:
        crash(monkeypatch, cause := kind("injected"))
        with trio.fail_after(LIMIT), pytest.raises(CoordinatorClosed) as raised:
            await coordinator.wait_stopped()
        assert raised.value.__cause__ is cause
        assert coordinator.phase == "stopped"


@pytest.mark.parametrize("is_in_call", [False, True])
def test_coordinator_has_stopped_when_a_crash_fails_its_requests(is_in_call, monkeypatch):
    def fail(operation, error):
        phases.append(coordinator.phase)
        real_fail(operation, error)

    def submit(*arguments):
        if is_in_call:
            raise OverflowError
        crash(monkeypatch, OverflowError())  # in the turn that would complete the operation
        return real_submit(*arguments)

    phases, real_fail, real_submit = [], Operation.fail, Node.submit
    with get_coordinator(URL, "one") as coordinator:
        monkeypatch.setattr(Operation, "fail", fail)
        monkeypatch.setattr(Node, "submit", submit)
        with pytest.raises(CoordinatorClosed):
            coordinator.create_group("workers").get(LIMIT)
        assert phases == ["stopped"]


def test_wait_stopped_raises_the_cause_in_asyncio(monkeypatch):
    async def main():
        async with get_coordinator(URL, "one") as coordinator, asyncio.timeout(LIMIT):
            crash(monkeypatch, OverflowError())
            await coordinator.wait_stopped()

    with pytest.raises(CoordinatorClosed) as raised:
        asyncio.run(main())
    assert isinstance(raised.value.__cause__, OverflowError)


@pytest.mark.parametrize("in_asyncio", [False, True])
@pytest.mark.parametrize("url", ["gossip:///crashes?bind={}", "gossip://{}/crashes?join_timeout=0.05"])
def test_wait_stopped_raises_the_cause_of_a_failed_start(url, in_asyncio):
    with socket.socket(type=socket.SOCK_DGRAM) as silent:
        silent.bind(("127.0.0.1", 0))
        coordinator = get_coordinator(url.format(f"127.0.0.1:{silent.getsockname()[1]}"), "one")
        with pytest.raises((OSError, SeedsUnreachable)) as cause:
            asyncio.run(coordinator.__aenter__()) if in_asyncio else coordinator.start()
        with pytest.raises(CoordinatorClosed, match="failed to start") as raised:
            coordinator.wait_stopped().get(LIMIT)
    assert raised.value.__cause__ is cause.value


def test_wait_stopped_follows_the_latest_start(monkeypatch):
    coordinator = get_coordinator(URL, "one")
    with pytest.raises(CoordinatorClosed, match="not started"):
        coordinator.wait_stopped()
    coordinator.start()
    crash(monkeypatch, OverflowError())
    with pytest.raises(CoordinatorClosed, match="OverflowError"):
        coordinator.wait_stopped().get(LIMIT)
    monkeypatch.undo()
    with coordinator:
        request = coordinator.wait_stopped()
        assert not request.done()
    assert request.get(0) is None
    assert coordinator.wait_stopped().done()


@pytest.mark.long
@pytest.mark.parametrize("options", [(), ("--stdin", "--http", "127.0.0.1:0")])
def test_node_command_exits_with_status_1_after_a_crash(options):
    command = (sys.executable, "-c", CRASH_ON_SIGUSR1)
    with running("node", "--alone", "--json", *options, command=command) as node:
        node.event("Started")
        status, _, errors = node.stop(signal.SIGUSR1)
    assert status == 1
    assert "ZeroDivisionError" in errors.splitlines()[-1]
