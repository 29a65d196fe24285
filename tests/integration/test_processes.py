"""Real processes on loopback that are killed, paused, restarted or blocked.

Event sequences are checked only after a later change to the same group has been delivered. That change acts
as a barrier: no earlier event can still be in flight.
"""

import json
import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.process import Process
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="needs POSIX signals")

RELAXED_TIMEOUTS = {"probe_period": 1.0, "probe_timeout": 0.6, "suspicion_multiplier": 2.0}
"""Avoids false suspicions on a busy machine."""
NO_TIMEOUTS = {"suspicion_multiplier": 10_000.0, "refused_timeout": 10_000.0}
"""Prevents suspicion timeouts and closed ports from declaring a node dead."""


class Member(Process):
    """A coordinator in a subprocess."""

    def __init__(self, member_id: str, **settings: Any) -> None:
        self.member_id = member_id
        arguments = json.dumps({"member_id": member_id} | settings)
        super().__init__(sys.executable, "-m", "tests.support.node_process", arguments)

    @property
    def address(self) -> str:
        """The coordinator's address. Blocks until it is ready."""
        return self._wait_for(self.records, "address")["ready"]

    def do(self, command: str) -> dict[str, Any]:
        """Run a command and return its reply."""
        self.send_line(command)
        return self.finish(command)

    def finish(self, command: str) -> dict[str, Any]:
        """Wait for a command to complete and return its latest reply."""
        return self._wait_for(lambda: self.records(done=command)[-1:], f"reply to {command!r}")

    def history(self, member_id: str) -> list[str]:
        """Return a member's joins and leaves in the "workers" group."""
        events = self.events("MemberJoinedGroup", "MemberLeftGroup", group_id="workers", member_id=member_id)
        assert all(event["converged"] for event in events), events
        return ["joined" if event["event"] == "MemberJoinedGroup" else event["reason"] for event in events]


@contextmanager
def cluster(count: int, **settings: Any) -> Iterator[list[Member]]:
    processes: list[Member] = []
    try:
        for number in range(count):
            seeds = [processes[0].address] if processes else []
            processes.append(Member(f"host-{number}", seeds=seeds, join_timeout=LIMIT, **settings))
        for process in processes:
            assert process.address
        # Create the group only after all nodes are up, so that they all emit the same events.
        assert processes[0].do("create workers")["result"] is True
        for process in processes:
            wait_until(lambda: process.events("GroupCreated"), process)  # noqa: B023
        yield processes
    finally:
        for process in processes:
            process.kill()


def join(member: Member, observers: list[Member]) -> None:
    """Join the group and wait until all observers report the join."""
    assert member.do("join workers") == {"done": "join workers", "result": True}
    for observer in observers:
        wait_until(lambda: observer.history(member.member_id)[-1:] == ["joined"], lambda: observer)  # noqa: B023


def flush_events(member: Member, observers: list[Member]) -> None:
    """Use a join as a barrier, after which observers have delivered all earlier group events."""
    join(member, observers)


def wait_for(observers: list[Member], member_id: str, *events: str) -> None:
    for observer in observers:
        wait_until(lambda: len(observer.history(member_id)) >= len(events), lambda: observer)  # noqa: B023


def assert_history(observers: list[Member], member_id: str, *events: str) -> None:
    assert {observer.member_id: tuple(observer.history(member_id)) for observer in observers} == {
        observer.member_id: events for observer in observers
    }


def test_every_observer_reports_killed_process_as_failed() -> None:
    with cluster(4) as processes:
        *observers, victim = processes
        join(victim, processes)
        victim.popen.send_signal(signal.SIGKILL)
        wait_for(observers, victim.member_id, "joined", "failed")
        flush_events(observers[0], observers)
        assert_history(observers, victim.member_id, "joined", "failed")
        for observer in observers:
            assert len(observer.events("NodeFailed")) == 1


@pytest.mark.long
def test_graceful_stop_is_reported_as_left() -> None:
    with cluster(4) as processes:
        *observers, leaver = processes
        join(leaver, processes)
        leaver.popen.stdin.close()
        assert leaver.end()[0] == 0
        wait_for(observers, leaver.member_id, "joined", "left")
        flush_events(observers[0], observers)
        assert_history(observers, leaver.member_id, "joined", "left")
        for observer in observers:
            assert len(observer.events("NodeLeft")) == 1
            assert not observer.events("NodeFailed")


@pytest.mark.long
def test_stopped_process_stays_a_member_and_delays_no_change():
    with cluster(4) as processes:
        *observers, victim = processes
        join(victim, processes)
        victim.popen.send_signal(signal.SIGSTOP)
        wait_until(lambda: observers[0].do("busy")["result"] == [victim.member_id], "the victim is busy")
        # A lost machine would be dropped long before this loop ends.
        for _ in range(2):
            observers[0].do("block 1.5")
            flush_events(observers[0], observers)
        victim.popen.send_signal(signal.SIGCONT)
        flush_events(observers[0], processes)
        assert_history(observers, victim.member_id, "joined")


@pytest.mark.long
def test_lease_expires_while_process_is_stopped():
    with cluster(3) as observers:
        config = {"busy_timeout": 3600}  # far beyond the test's deadline
        victim = Member("victim", seeds=[observers[0].address], join_timeout=LIMIT, lease=2, config=config)
        try:
            join(victim, observers)
            victim.popen.send_signal(signal.SIGSTOP)
            wait_for(observers, "victim", "joined", "failed")
        finally:
            victim.kill()


@pytest.mark.long
def test_stopped_process_rejoins_after_busy_timeout() -> None:
    with cluster(4, config={"busy_timeout": 1}) as processes:
        *observers, victim = processes
        join(victim, processes)
        join(observers[1], processes)
        victim.popen.send_signal(signal.SIGSTOP)
        wait_for(observers, victim.member_id, "joined", "failed")
        victim.popen.send_signal(signal.SIGCONT)
        wait_for(observers, victim.member_id, "joined", "failed", "joined")
        flush_events(observers[0], processes)
        assert_history(observers, victim.member_id, "joined", "failed", "joined")
        assert not victim.events("NodeFailed"), "a paused node must not blame its peers"
        assert_history([victim], observers[1].member_id, "joined")


@pytest.mark.long
def test_restarted_process_reclaims_member_id_immediately() -> None:
    with cluster(3, config=NO_TIMEOUTS) as processes:
        *observers, victim = processes
        join(victim, processes)
        victim.popen.send_signal(signal.SIGKILL)
        restarted = Member(victim.member_id, seeds=[observers[0].address], config=NO_TIMEOUTS)
        try:
            assert restarted.do("join workers") == {"done": "join workers", "result": True}
            wait_for(observers, victim.member_id, "joined", "failed", "joined")
            flush_events(observers[0], observers)
            assert_history(observers, victim.member_id, "joined", "failed", "joined")
        finally:
            restarted.kill()


@pytest.mark.long
def test_restart_on_same_port_marks_old_node_dead() -> None:
    with cluster(3, config=NO_TIMEOUTS) as processes:
        *observers, victim = processes
        join(victim, processes)
        address = victim.address
        victim.kill()
        restarted = Member("reborn", bind=address, seeds=[observers[0].address], config=NO_TIMEOUTS)
        try:
            assert restarted.address == address
            wait_for(observers, victim.member_id, "joined", "failed")
            flush_events(restarted, observers)
            assert_history(observers, victim.member_id, "joined", "failed")
        finally:
            restarted.kill()


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["thread", "task"])
def test_blocked_event_loop_fails_node_only_without_gossip_thread(isolation: str) -> None:
    """Task isolation is the control case: it shows that the block is long enough to be detected."""
    with cluster(4, config=RELAXED_TIMEOUTS, isolation=isolation) as processes:
        *observers, blocked = processes
        join(blocked, processes)
        blocked.send_line("block 5")  # detection takes up to 1 s for a probe plus 2 s of suspicion
        if isolation == "task":
            wait_for(observers, blocked.member_id, "joined", "failed")
            return
        blocked.finish("block 5")
        flush_events(observers[0], processes)
        for observer in observers:
            assert not observer.events("NodeSuspected", name=blocked.member_id)
            assert not observer.events("NodeFailed")
        assert_history(observers, blocked.member_id, "joined")
