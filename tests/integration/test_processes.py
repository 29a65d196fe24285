"""Real processes on loopback that are killed, paused, restarted or blocked.

Event sequences are checked only after a later change to the same group has been delivered. That change acts
as a barrier: no earlier event can still be in flight.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.skipif(not hasattr(signal, "SIGSTOP"), reason="needs POSIX signals")

RELAXED_TIMEOUTS = {"probe_period": 1.0, "probe_timeout": 0.6, "suspicion_multiplier": 2.0}
"""Avoids false suspicions on a busy machine."""
NO_TIMEOUTS = {"suspicion_multiplier": 10_000.0, "refused_timeout": 10_000.0}
"""Prevents suspicion timeouts and closed ports from declaring a node dead."""


class Process:
    """A coordinator in a subprocess. `output` collects the JSON objects that it prints."""

    def __init__(self, member_id: str, **settings: Any) -> None:
        self.member_id = member_id
        self.output: list[dict[str, Any]] = []
        arguments = [
            sys.executable,
            "-m",
            "tests.support.node_process",
            json.dumps({"member_id": member_id} | settings),
        ]
        self._process = subprocess.Popen(
            arguments, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1
        )
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.output.append(json.loads(line))

    def __repr__(self) -> str:
        return f"{self.member_id}: {self.output}"

    @property
    def address(self) -> str:
        """The coordinator's address. Blocks until it is ready."""
        wait_until(lambda: self.output, f"{self.member_id} is ready")
        address: str = self.output[0]["ready"]
        return address

    def do(self, command: str) -> dict[str, Any]:
        """Run a command and return its reply."""
        self.begin(command)
        return self.finish(command)

    def begin(self, command: str) -> None:
        """Send a command without waiting for it."""
        assert self._process.stdin is not None
        self._process.stdin.write(command + "\n")

    def finish(self, command: str) -> dict[str, Any]:
        """Wait for a command to complete and return its reply."""
        wait_until(lambda: self._done(command), lambda: (command, self))
        return self._done(command)[-1]

    def _done(self, command: str) -> list[dict[str, Any]]:
        return [record for record in list(self.output) if record.get("done") == command]

    def signal(self, number: signal.Signals) -> None:
        os.kill(self._process.pid, number)

    def stop(self) -> int:
        """Stop the process gracefully and return its exit status."""
        assert self._process.stdin is not None
        self._process.stdin.close()
        return self._process.wait(LIMIT)

    def end(self) -> None:
        """Kill the process and close its pipes."""
        self._process.kill()
        self._process.wait(LIMIT)
        self._reader.join(LIMIT)
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None and not pipe.closed:
                pipe.close()

    def events(self, *kinds: str, **fields: object) -> list[dict[str, Any]]:
        """Return the events of the given kinds that match `fields`."""
        return [
            record
            for record in list(self.output)
            if record.get("event") in kinds and all(record.get(key) == value for key, value in fields.items())
        ]

    def history(self, member_id: str) -> list[str]:
        """Return a member's joins and leaves in the "workers" group."""
        events = self.events("MemberJoinedGroup", "MemberLeftGroup", group_id="workers", member_id=member_id)
        assert all(event["converged"] for event in events), events
        return ["joined" if event["event"] == "MemberJoinedGroup" else event["reason"] for event in events]


@contextmanager
def cluster(count: int, **settings: Any) -> Iterator[list[Process]]:
    processes: list[Process] = []
    try:
        for number in range(count):
            seeds = [processes[0].address] if processes else []
            processes.append(Process(f"host-{number}", seeds=seeds, join_timeout=LIMIT, **settings))
        for process in processes:
            assert process.address
        # Create the group only after all nodes are up, so that they all emit the same events.
        assert processes[0].do("create workers")["result"] is True
        for process in processes:
            wait_until(lambda: process.events("GroupCreated"), process)  # noqa: B023
        yield processes
    finally:
        for process in processes:
            process.end()


def join(member: Process, observers: list[Process]) -> None:
    """Join the group and wait until all observers report the join."""
    assert member.do("join workers") == {"done": "join workers", "result": True}
    for observer in observers:
        wait_until(lambda: observer.history(member.member_id)[-1:] == ["joined"], lambda: observer)  # noqa: B023


def flush_events(member: Process, observers: list[Process]) -> None:
    """Use a join as a barrier, after which observers have delivered all earlier group events."""
    join(member, observers)


def wait_for(observers: list[Process], member_id: str, *events: str) -> None:
    for observer in observers:
        wait_until(lambda: len(observer.history(member_id)) >= len(events), lambda: observer)  # noqa: B023


def assert_history(observers: list[Process], member_id: str, *events: str) -> None:
    assert {observer.member_id: tuple(observer.history(member_id)) for observer in observers} == {
        observer.member_id: events for observer in observers
    }


def test_every_observer_reports_killed_process_as_failed() -> None:
    with cluster(4) as processes:
        *observers, victim = processes
        join(victim, processes)
        victim.signal(signal.SIGKILL)
        wait_for(observers, victim.member_id, "joined", "failed")
        flush_events(observers[0], observers)
        assert_history(observers, victim.member_id, "joined", "failed")
        for observer in observers:
            assert len(observer.events("NodeFailed")) == 1


def test_graceful_stop_is_reported_as_left() -> None:
    with cluster(4) as processes:
        *observers, leaver = processes
        join(leaver, processes)
        assert leaver.stop() == 0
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
        victim.signal(signal.SIGSTOP)
        wait_until(lambda: observers[0].do("busy")["result"] == [victim.member_id], "the victim is busy")
        # A lost machine would be dropped long before this loop ends.
        for _ in range(2):
            observers[0].do("block 1.5")
            flush_events(observers[0], observers)
        victim.signal(signal.SIGCONT)
        flush_events(observers[0], processes)
        assert_history(observers, victim.member_id, "joined")


@pytest.mark.long
def test_lease_expires_while_process_is_stopped():
    with cluster(3) as observers:
        config = {"busy_timeout": 3600}  # far beyond the test's deadline
        victim = Process("victim", seeds=[observers[0].address], join_timeout=LIMIT, lease=2, config=config)
        try:
            join(victim, observers)
            victim.signal(signal.SIGSTOP)
            wait_for(observers, "victim", "joined", "failed")
        finally:
            victim.end()


@pytest.mark.long
def test_stopped_process_rejoins_after_busy_timeout() -> None:
    with cluster(4, config={"busy_timeout": 1}) as processes:
        *observers, victim = processes
        join(victim, processes)
        join(observers[1], processes)
        victim.signal(signal.SIGSTOP)
        wait_for(observers, victim.member_id, "joined", "failed")
        victim.signal(signal.SIGCONT)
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
        victim.signal(signal.SIGKILL)
        restarted = Process(victim.member_id, seeds=[observers[0].address], config=NO_TIMEOUTS)
        try:
            assert restarted.do("join workers") == {"done": "join workers", "result": True}
            wait_for(observers, victim.member_id, "joined", "failed", "joined")
            flush_events(observers[0], observers)
            assert_history(observers, victim.member_id, "joined", "failed", "joined")
        finally:
            restarted.end()


@pytest.mark.long
def test_restart_on_same_port_marks_old_node_dead() -> None:
    with cluster(3, config=NO_TIMEOUTS) as processes:
        *observers, victim = processes
        join(victim, processes)
        address = victim.address
        victim.end()
        restarted = Process("reborn", bind=address, seeds=[observers[0].address], config=NO_TIMEOUTS)
        try:
            assert restarted.address == address
            wait_for(observers, victim.member_id, "joined", "failed")
            flush_events(restarted, observers)
            assert_history(observers, victim.member_id, "joined", "failed")
        finally:
            restarted.end()


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["thread", "task"])
def test_blocked_event_loop_fails_node_only_without_gossip_thread(isolation: str) -> None:
    """Task isolation is the control case: it shows that the block is long enough to be detected."""
    with cluster(4, config=RELAXED_TIMEOUTS, isolation=isolation) as processes:
        *observers, blocked = processes
        join(blocked, processes)
        blocked.begin("block 5")  # detection takes up to 1 s for a probe plus 2 s of suspicion
        if isolation == "task":
            wait_for(observers, blocked.member_id, "joined", "failed")
            return
        blocked.finish("block 5")
        flush_events(observers[0], processes)
        for observer in observers:
            assert not observer.events("NodeSuspected", name=blocked.member_id)
            assert not observer.events("NodeFailed")
        assert_history(observers, blocked.member_id, "joined")
