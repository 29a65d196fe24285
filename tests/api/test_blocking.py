"""The blocking API: ordering, errors, threads, callbacks, restarts, forks and interpreter exit."""

import copy
import errno
import gc
import os
import re
import socket
import subprocess
import sys
import threading
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing import get_context
from pathlib import Path
from typing import Any

import pytest

import gossipgroups as gg
from gossipgroups import BlockingCoordinator, get_coordinator
from gossipgroups.discovery import local_directory
from gossipgroups.process import thread
from gossipgroups.protocol.groups.rules import Create
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.calls import Operation, Query
from tests.support.waiting import LIMIT, address_of, wait_until

COORDINATOR_COUNT = 24


@contextmanager
def cluster(count: int, name: str = "blocking") -> Iterator[list[BlockingCoordinator]]:
    """Yield a running cluster of coordinators named "host-0", "host-1", …."""
    with ExitStack() as stack:
        coordinators: list[BlockingCoordinator] = []
        for number in range(count):
            seeds = address_of(coordinators[0]) if coordinators else "127.0.0.1:1"
            url = f"gossip://{seeds}/{name}?preset=local"
            if not coordinators:
                url = f"gossip:///{name}?preset=local"  # the discovery directory is private to this process
            coordinators.append(stack.enter_context(get_coordinator(url, f"host-{number}")))
        yield coordinators


def test_converged_events_are_delivered_by_the_next_poll() -> None:
    with cluster(1) as (a,):
        url = f"gossip://{address_of(a)}/blocking?preset=local"
        with get_coordinator(url, "host-1", polled=True) as b:
            received: list[object] = []
            b.watch_join_group("workers", received.append)
            b.watch_leave_group("workers", received.append)
            assert b.settle().get(LIMIT) is True
            for round_ in range(5):
                received.clear()
                assert a.join_group("workers", create=True).get(LIMIT) is True
                assert b.settle().get(LIMIT) is True
                b.run_callbacks()
                assert received == [gg.MemberJoinedGroup("workers", True, "host-0")], round_
                assert a.leave_group("workers").get(LIMIT) is True
                assert b.settle("workers").get(LIMIT) is True
                b.run_callbacks()
                assert received[1:] == [gg.MemberLeftGroup("workers", True, "host-0", "left")], round_
            with pytest.raises(gg.InvalidValue):
                _ = b.settle("")
    with pytest.raises(gg.CoordinatorClosed, match="start"):
        _ = b.settle()


def test_settle_covers_earlier_operations() -> None:
    received: list[object] = []
    with cluster(1) as (a,):
        a.watch_join_group("workers", received.append)
        requests = [a.create_group("workers"), a.join_group("workers"), a.settle("workers"), a.settle()]
        assert [request.get(LIMIT) for request in reversed(requests)] == [True] * 4
        wait_until(lambda: received, "the callback")


def test_lease_expiry_removes_member_until_it_rejoins() -> None:
    leaves: list[gg.MemberLeftGroup] = []
    with cluster(1) as (a,):
        a.watch_leave_group("workers", leaves.append)
        url = f"gossip://{address_of(a)}/blocking?preset=local"
        with get_coordinator(url, "host-1", lease=0.5) as b:
            for round_ in (1, 2):
                assert b.join_group("workers", create=True).get(LIMIT) is True
                b.renew_lease()
                wait_until(lambda: not a.get_members("workers").get(LIMIT), "lease expiry")
                assert b.get_members("workers").get(LIMIT) == frozenset()
                wait_until(lambda: len(leaves) == round_, leaves)  # noqa: B023
            assert {node.name for node in a.nodes() if node.status is gg.Status.ALIVE} == {"host-0", "host-1"}
    assert {(event.member_id, event.reason) for event in leaves} == {("host-1", "left")}
    with pytest.raises(gg.CoordinatorClosed):
        b.renew_lease()


def test_lease_can_be_renewed_from_another_thread() -> None:
    finished = threading.Event()
    with cluster(1) as (a,):
        url = f"gossip://{address_of(a)}/blocking?preset=local"
        with get_coordinator(url, "host-1", lease=3.0) as b:

            def renew() -> None:
                while not finished.wait(0.05):
                    b.renew_lease()

            thread = threading.Thread(target=renew)
            thread.start()
            b.join_group("workers", create=True).get(LIMIT)
            # Outlast the lease: there is no event to wait for when it does not expire.
            assert not finished.wait(4.0)
            assert a.get_members("workers").get(LIMIT) == {"host-1"}
            finished.set()
            thread.join(LIMIT)


def test_renew_lease_requires_a_running_coordinator() -> None:
    coordinator = get_coordinator("gossip:///lease?preset=local", "host-0", lease=1.0)
    with pytest.raises(gg.CoordinatorClosed):
        coordinator.renew_lease()
    with coordinator:
        coordinator.renew_lease()
    with pytest.raises(gg.CoordinatorClosed):
        coordinator.renew_lease()


@pytest.mark.parametrize("lease", [0, -1, float("nan"), float("inf"), 1e300, "x", True, [1]])
def test_invalid_lease_is_rejected(lease: Any) -> None:
    with pytest.raises(gg.InvalidValue, match="lease"):
        get_coordinator("gossip://", "host-0", lease=lease)


def test_operations_apply_in_call_order_without_waiting() -> None:
    with cluster(2) as (a, b):
        requests: list[gg.Request[Any]] = []
        for number in range(20):
            requests += [
                a.create_group("workers"),
                a.join_group("workers", number),
                a.update_capabilities("workers", number + 1),
            ]
            read = a.get_member_capabilities("workers", "host-0")
            requests += [a.leave_group("workers"), a.delete_group("workers")]
            assert read.get(LIMIT) == number + 1, "a read must reflect earlier operations only"
        last = a.join_group("workers", "last", create=True)
        assert last.get(LIMIT) is True
        assert all(request.done() for request in requests), "requests must complete in order"
        assert [request.get() for request in requests] == [True] * len(requests)
        assert b.get_member_capabilities("workers", "host-0").get(LIMIT) == "last"


def test_errors_surface_at_get() -> None:
    with cluster(1) as (a,):
        join = a.join_group("none")
        twice = [a.create_group("workers"), a.create_group("workers")]
        member = a.get_member_capabilities("workers", "x")
        group = a.get_members("none")
        assert twice[0].get(LIMIT) is True
        for request, error in (
            (join, gg.GroupNotCreated),
            (twice[1], gg.GroupAlreadyExists),
            (member, gg.MemberNotJoined),
            (group, gg.GroupNotCreated),
            (a.update_capabilities("workers", 1), gg.MemberNotJoined),
            (a.leave_group("workers"), gg.MemberNotJoined),
            (a.delete_group("none"), gg.GroupNotCreated),
            (a.get_member_info("none", "x"), gg.GroupNotCreated),
        ):
            for _ in range(2):
                with pytest.raises(error):
                    request.get(LIMIT)
        a.join_group("workers").get(LIMIT)
        with pytest.raises(gg.GroupNotEmpty):
            a.delete_group("workers").get(LIMIT)
        with pytest.raises(gg.MemberAlreadyJoined):
            a.join_group("workers").get(LIMIT)


def test_invalid_arguments_raise_immediately() -> None:
    with cluster(1) as (a,):
        calls: list[Callable[[], object]] = [
            lambda: a.create_group(""),
            lambda: a.join_group("g", object()),
            lambda: a.get_members("x" * 256),
            lambda: a.watch_join_group("g", "not callable"),  # type: ignore[arg-type]
        ]
        for call in calls:
            with pytest.raises((gg.InvalidValue, gg.LimitExceeded)):
                call()
    for url in ("http://127.0.0.1", "gossip://127.0.0.1:0", "gossip://?preset=moon", 7):
        with pytest.raises(gg.InvalidValue):
            get_coordinator(url, "host-0")  # type: ignore[arg-type]
    with pytest.raises(gg.LimitExceeded):
        get_coordinator("gossip://", b"x" * 256)


@pytest.mark.parametrize("query", ["bnid=127.0.0.1:0", "bind=", "join-timeout=3", "advertise"])
def test_unknown_or_empty_url_option_is_rejected(query: str) -> None:
    with pytest.raises(gg.InvalidValue, match=re.escape(f"URL option {query.split('=', maxsplit=1)[0]!r}")):
        get_coordinator(f"gossip://?{query}", "host-0")


def test_timeout_aborts_a_start_but_not_an_operation() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        seed = f"127.0.0.1:{sock.getsockname()[1]}"
        coordinator = get_coordinator(f"gossip://{seed}/silent?preset=local&join_timeout=0.2", "host-0")
        with pytest.raises(gg.SeedsUnreachable, match=seed):
            coordinator.start()
        assert not coordinator.is_started
        with pytest.raises(gg.CoordinatorClosed):
            _ = coordinator.create_group("workers")
    with cluster(2) as (a, b):
        gate = threading.Event()
        a._handle.send(Query(lambda snapshot: gate.wait(LIMIT)))  # block the gossip loop
        request = a.create_group("workers")
        with pytest.raises(TimeoutError):
            request.get(timeout=0)
        gate.set()
        assert request.get(LIMIT) is True
        assert request.done()
        assert b.get_groups().get(LIMIT) == {"workers"}


def test_several_threads_can_use_one_coordinator() -> None:
    failures: list[str] = []

    def work(number: int) -> None:
        try:
            for round_ in range(5):
                group = f"{number}/{round_}"
                assert coordinator.create_group(group).get(LIMIT) is True
                coordinator.watch_join_group(group, lambda event: None)
                assert coordinator.join_group(group, number).get(LIMIT) is True
                assert coordinator.get_member_capabilities(group, "host-0").get(LIMIT) == number
        except BaseException:
            failures.append(traceback.format_exc())

    with cluster(2) as (coordinator, other):
        threads = [threading.Thread(target=work, args=(number,)) for number in range(6)]
        for worker in threads:
            worker.start()
        for worker in threads:
            worker.join(LIMIT)
        assert failures == []
        assert len(other.get_groups().get(LIMIT)) == 30


def test_config_takes_the_place_of_the_preset() -> None:
    config = gg.Config.local().but(convergence_deadline=0.5)
    coordinator = get_coordinator("gossip:///config", "host-0", config=config)
    assert coordinator._settings.config is config
    with pytest.raises(gg.InvalidValue, match="must be a Config"):
        get_coordinator("gossip://", "host-0", config="lan")  # type: ignore[arg-type]


def test_calls_in_the_wrong_lifecycle_phase_raise() -> None:
    coordinator = get_coordinator("gossip:///start?preset=local", "host-0")
    for call in (coordinator.stop, lambda: coordinator.create_group("g"), coordinator.get_groups):
        with pytest.raises(gg.CoordinatorClosed, match="start"):
            call()
    coordinator.start()
    assert coordinator.is_started
    with pytest.raises(gg.CoordinatorClosed, match="already"):
        coordinator.start()
    coordinator.stop()
    with pytest.raises(gg.CoordinatorClosed):
        coordinator.stop()


def test_events_from_a_previous_run_do_not_reach_new_watches() -> None:
    entered, release = threading.Event(), threading.Event()
    received: list[object] = []
    with cluster(1) as (a,):

        def block(event: object) -> None:
            entered.set()
            assert release.wait(LIMIT)

        a.watch_join_group("workers", block)
        a.join_group("workers", create=True).get(LIMIT)
        assert entered.wait(LIMIT)
        for _ in range(3):
            a.leave_group("workers").get(LIMIT)
            a.join_group("workers").get(LIMIT)
        (old,) = _callback_threads()
        a.stop()
        a.start()
        a.watch_join_group("workers", received.append)
        a.watch_leave_group("workers", received.append)
        release.set()
        old.join(LIMIT)
        assert not old.is_alive()
        assert received == []


def _callback_threads() -> list[threading.Thread]:
    wait_until(lambda: len(_threads("gossipgroups-callbacks")) == 1, "earlier tests' threads to exit")
    return _threads("gossipgroups-callbacks")


def _threads(name: str) -> list[threading.Thread]:
    return [worker for worker in threading.enumerate() if worker.name == name]


def test_pending_read_fails_on_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    # Simulate a read queued behind a join whose member id challenge outlasts the stop.
    monkeypatch.setattr(Node, "queued", range(0, 10**9))
    with cluster(1) as (a,):
        a._handle.queue.last_operation = Operation(Create("workers"))
        request = a.get_groups()
    with pytest.raises(gg.CoordinatorClosed):
        request.get(2.0)


def test_reads_do_not_wait_for_a_busy_gossip_loop() -> None:
    with cluster(1) as (a,):
        a.join_group("workers", {"slots": 4}, create=True).get(LIMIT)
        gate = threading.Event()
        a._handle.send(Query(lambda snapshot: gate.wait(LIMIT)))  # block the gossip loop
        try:
            assert a.get_members("workers").done()
            assert a.get_member_capabilities("workers", a.member_id).get(0) == {"slots": 4}
            join = a.join_group("others", create=True)
            request = a.get_members("others")
            assert not request.done(), "the read must wait for the join"
        finally:
            gate.set()
        join.get(LIMIT)
        assert request.get(LIMIT) == {a.member_id}


class Owner:
    """A reference cycle whose finaliser stops its coordinator."""

    def __init__(self, coordinator: BlockingCoordinator) -> None:
        self.itself = self
        self.coordinator = coordinator

    def __del__(self) -> None:
        with suppress(gg.InvalidValue):
            self.coordinator.leave_group("workers").get()
        self.coordinator.stop()


@pytest.mark.long
@pytest.mark.parametrize("where", ["during another call", "in the gossip thread"])
def test_garbage_collector_can_stop_a_coordinator(where: str) -> None:
    with cluster(2) as (a, b):
        third = get_coordinator(f"gossip://{address_of(a)}/blocking?preset=local", "host-2")
        third.start()
        third.join_group("workers", create=True).get(LIMIT)
        handle = third._handle
        gc.collect()
        gc.disable()
        try:
            Owner(third)
            if where == "during another call":
                with third._lock, third._callbacks.watches._lock:
                    gc.collect()
            else:
                a._handle.send(Query(lambda snapshot: gc.collect())).result.result(LIMIT)
            assert handle.stopped.result(LIMIT)
        finally:
            gc.enable()
        assert b.get_groups().get(LIMIT) == {"workers"}


def test_start_in_gossip_thread_is_refused():
    with cluster(1) as (running,):
        other = get_coordinator("gossip:///finalisers", "other")

        def finalise(snapshot):
            with pytest.raises(gg.InvalidValue, match="__del__"):
                other.start()

        running._handle.send(Query(finalise)).result.result(LIMIT)
        assert other.phase == "stopped"


START_AT_EXIT = """
import gossipgroups
class Owner:
    def __del__(self):
        self.coordinator.start()
owner = Owner()
owner.coordinator = gossipgroups.get_coordinator("gossip:///finalisers", "late")
gossipgroups.get_coordinator("gossip:///finalisers", "early").start()
"""


@pytest.mark.long
def test_start_during_interpreter_shutdown_is_refused():
    command = [sys.executable, "-c", START_AT_EXIT]
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=True)
    assert "cannot start a coordinator" in result.stderr


def _join(coordinator: BlockingCoordinator) -> bool:
    with coordinator:
        return coordinator.join_group("workers", create=True).get(LIMIT)


def _no_seeds() -> list[str]:
    return ["127.0.0.1:1"]


@pytest.mark.long
def test_unstarted_coordinator_can_be_passed_to_another_process() -> None:
    url = "gossip:///passed?preset=local&start_alone=yes&join_timeout=1"
    coordinator = get_coordinator(url, "host-0", seeds=_no_seeds)
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        assert pool.submit(_join, coordinator).result(LIMIT)
    with coordinator, pytest.raises(gg.InvalidValue, match="before it is started"):
        copy.copy(coordinator)


def test_pending_requests_complete_on_stop() -> None:
    with cluster(2) as (a, b):
        seeds = address_of(b)
        third = get_coordinator(f"gossip://{seeds}/blocking?preset=local", "host-2")
        third.start()
        requests = [third.create_group(f"group-{number}") for number in range(50)]
        third.stop()
        for request in requests:
            with suppress(gg.CoordinatorClosed):
                assert request.get(LIMIT) is True
        assert len(a.get_groups().get(LIMIT)) <= 50


DESCRIPTORS = """
import os, sys, time
import gossipgroups as gg

first = gg.get_coordinator("gossip:///closed?preset=local", "first")
first.start()
first.join_group("workers", create=True).get(10)
pending = first.create_group("others")
os.closerange(3, 256)  # as a daemonising program does
for call in (lambda: first.join_group("more", create=True).get(30), lambda: first.get_groups().get(30)):
    try:
        call()
    except gg.CoordinatorClosed:
        pass
    else:
        raise AssertionError(f"no error from {call}")
first.stop()
with gg.get_coordinator("gossip:///closed-too?preset=local", "again") as again:
    print(again.join_group("workers", create=True).get(10))
"""


@pytest.mark.long
def test_new_coordinator_starts_after_all_descriptors_are_closed() -> None:
    done = subprocess.run(
        [sys.executable, "-c", DESCRIPTORS], capture_output=True, text=True, timeout=LIMIT, check=False
    )
    assert done.stdout == "True\n", done.stderr


FORK = """
import os, sys, threading
import gossipgroups as gg
from gossipgroups.api.blocking import Request
from gossipgroups.runtime.calls import Query

parent = gg.get_coordinator("gossip:///fork?preset=local", "parent")
parent.start()
parent.create_group("workers").get(10)
stream = parent.events()
gate = threading.Event()
waiting = Request(parent._handle.send(Query(lambda snapshot: gate.wait(10))).result)
pending = parent.join_group("workers")
child = os.fork()
gate.set()
if child == 0:
    try:
        for call in (
            lambda: parent.create_group("other"),
            lambda: parent.get_groups(),
            lambda: parent.nodes(),
            lambda: parent.stats(),
            lambda: parent.node,
            lambda: next(stream),
            lambda: waiting.get(10),
            lambda: parent.watch_join_group("workers", print),
            lambda: parent.stop(),
            lambda: parent.start(),
        ):
            try:
                call()
            except gg.CoordinatorClosed as error:
                assert "fork" in str(error) and "a new" in str(error), error
            else:
                raise AssertionError(f"no error from {call}")
        with gg.get_coordinator("gossip:///fork?preset=local", "child") as own:
            assert own.join_group("workers").get(10) is True
            assert "child" in own.get_members("workers").get(10)
        os._exit(0)
    except BaseException:
        import traceback
        traceback.print_exc()
        os._exit(1)
_, status = os.waitpid(child, 0)
assert os.waitstatus_to_exitcode(status) == 0, status
assert pending.get(10) is True
assert parent.get_members("workers").get(10) == {"parent"}
parent.stop()
print("ok")
"""


def run_script(script: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", script], capture_output=True, text=True, timeout=3 * LIMIT, check=False
    )


def test_inherited_stream_refuses_even_its_buffered_events(monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(1) as [one], one.events("workers") as stream:
        one.create_group("workers").get(LIMIT)
        with monkeypatch.context() as as_if_forked:
            as_if_forked.setattr(one._handle, "_process", os.getpid() + 1)
            with pytest.raises(gg.CoordinatorClosed, match="does not run in its fork"):
                next(stream)
            with pytest.raises(gg.CoordinatorClosed, match="does not run in its fork"):
                stream.__anext__().send(None)
        assert isinstance(next(stream), gg.GroupCreated)


FORK_IN_A_BLOCK = """
import os
import gossipgroups as gg
child = 0
try:
    with gg.get_coordinator("gossip:///fork-block?preset=local", "parent"):
        child = os.fork()
        if child == 0:
            raise LookupError("raised in the block")
except LookupError:
    os._exit(7)
_, status = os.waitpid(child, 0)
assert os.waitstatus_to_exitcode(status) == 7, status
print("ok")
"""


@pytest.mark.long
@pytest.mark.skipif(not hasattr(os, "fork"), reason="requires os.fork")
def test_exit_in_forked_child_preserves_the_original_exception() -> None:
    result = run_script(FORK_IN_A_BLOCK)
    assert (result.returncode, result.stdout) == (0, "ok\n"), result.stderr


def test_stop_inside_with_block_is_allowed() -> None:
    with cluster(1) as (a,):
        a.stop()
        assert not a.is_started


def test_start_recovers_from_descriptor_or_thread_exhaustion(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    wait_until(
        lambda: "gossipgroups" not in {worker.name for worker in threading.enumerate()}, "gossip thread exit"
    )

    def fail(main: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    coordinator = get_coordinator("gossip:///blocking-fd?preset=local", "a")
    with monkeypatch.context() as patch:
        patch.setattr(thread, "host", fail)
        for _ in range(2):
            with pytest.raises(OSError, match="Too many open files"):
                coordinator.start()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", _no_thread)
        with pytest.raises(
            OSError, match=r"cannot start thread 'gossipgroups'.*reduce the number of threads"
        ):
            coordinator.start()
    with coordinator:
        assert coordinator.create_group("workers").get(LIMIT) is True


def _no_thread(self: threading.Thread) -> None:
    raise RuntimeError("can't start new thread")


def test_failure_to_start_callback_thread_leaks_no_node(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with cluster(1) as (a,):
        b = get_coordinator(f"gossip://{address_of(a)}/blocking?preset=local", "b")
        start = threading.Thread.start

        def fail(self: threading.Thread) -> None:
            if self.name == "gossipgroups-callbacks":
                _no_thread(self)
            start(self)

        with monkeypatch.context() as patch:
            patch.setattr(threading.Thread, "start", fail)
            with pytest.raises(OSError, match="cannot start thread 'gossipgroups-callbacks'"):
                b.start()
        assert not b.is_started
        wait_until(lambda: [node.name for node in a.nodes() if node.status.live] == ["host-0"], a.nodes)
        with b:
            assert b.create_group("workers").get(LIMIT) is True


@pytest.mark.long
@pytest.mark.skipif(not hasattr(os, "fork"), reason="requires os.fork")
def test_forked_child_must_create_its_own_coordinator() -> None:
    result = run_script(FORK)
    assert (result.returncode, result.stdout) == (0, "ok\n"), result.stderr


@pytest.mark.long
@pytest.mark.parametrize("end", ["", "sys.exit(3)", "raise SystemExit(3)", "main.stop()"])
def test_nothing_keeps_the_interpreter_alive(end: str) -> None:
    result = run_script(
        "import sys, gossipgroups as gg\n"
        "main = gg.get_coordinator('gossip:///exit?preset=local', 'host-0')\n"
        "main.start()\n"
        "main.watch_join_group('workers', print)\n"
        "main.join_group('workers', create=True).get(10)\n"
        f"{end}\n"
    )
    assert result.returncode == (3 if "3" in end else 0), result.stderr
    assert result.stderr == ""


def test_bare_url_discovers_local_coordinators() -> None:
    # conftest gives each test process a private discovery directory.
    with get_coordinator("gossip://", b"host-0") as a, get_coordinator("gossip://", b"host-1") as b:
        a.create_group(b"workers").get(LIMIT)
        b.join_group(b"workers").get(LIMIT)
        assert a.get_members(b"workers").get(LIMIT) == {"host-1"}


def key_rings(*coordinators: BlockingCoordinator) -> set[tuple[str, ...]]:
    """Return the distinct key id tuples of all nodes, as seen by these coordinators."""
    return {node.key_ids for coordinator in coordinators for node in coordinator.nodes()}


def test_keys_from_url_are_used_and_can_be_rotated(tmp_path: Path) -> None:
    old, new = gg.Key(bytes(32)), gg.Key(bytes([1]) * 32)
    path = tmp_path / "cluster.keys"
    gg.KeyFile(path).write(gg.KeyRing([old]))
    with ExitStack() as stack:
        url = f"/sealed?preset=local&keys={path}"
        first = stack.enter_context(get_coordinator(f"gossip://{url}", "first"))
        second = stack.enter_context(get_coordinator(f"gossip://{address_of(first)}{url}", "second"))
        assert first.create_group("workers").get(LIMIT) is True
        assert second.get_groups().get(LIMIT) == {"workers"}
        first.add_key(new).get(LIMIT)
        with pytest.raises(gg.KeyNotHeld, match="second"):
            first.use_key(new.id).get(LIMIT)
        second.add_key(new).get(LIMIT)
        wait_until(lambda: key_rings(first, second) == {(old.id, new.id)})
        first.use_key(new.id).get(LIMIT)
        second.use_key(new.id).get(LIMIT)
        wait_until(lambda: key_rings(first, second) == {(new.id, old.id)})
        for coordinator in (first, second):
            coordinator.remove_key(old.id).get(LIMIT)
        with pytest.raises(gg.UnknownKey):
            first.use_key(old.id).get(LIMIT)
        assert second.join_group("workers").get(LIMIT) is True
        assert first.get_members("workers").get(LIMIT) == {"second"}
        keyless = get_coordinator(f"gossip://{address_of(first)}/sealed?join_timeout=0.3", "third")
        with pytest.raises(gg.InvalidValue, match="without its keys"):
            keyless.start()


def test_restart_rereads_the_key_file(tmp_path: Path) -> None:
    path = tmp_path / "cluster.keys"
    old, new = gg.Key(bytes(32)), gg.Key(bytes([1]) * 32)
    gg.KeyFile(path).write(gg.KeyRing([old]))
    coordinator = get_coordinator(f"gossip:///restart?preset=local&keys={path}", "host")
    with coordinator:
        assert coordinator.node.key_ids == (old.id,)
    path.unlink()
    with pytest.raises(gg.InvalidValue, match="cannot read key file"):
        coordinator.start()
    assert not coordinator.is_started
    gg.KeyFile(path).write(gg.KeyRing([new]))
    with coordinator:
        assert coordinator.node.key_ids == (new.id,)


@pytest.mark.long
def test_concurrently_started_coordinators_discover_each_other(monkeypatch) -> None:
    # Each start sees only some of the others. With the real limit, that takes too many for one thread.
    monkeypatch.setattr(local_directory, "MAX_ENTRIES", COORDINATOR_COUNT // 3)
    with ExitStack() as stack, ThreadPoolExecutor(COORDINATOR_COUNT) as threads:
        url = f"gossip:///many?join_timeout={LIMIT}"  # all starts share one thread, on a busy machine
        coordinators = [get_coordinator(url, f"host-{number}") for number in range(COORDINATOR_COUNT)]
        list(threads.map(stack.enter_context, coordinators))
        wait_until(
            lambda: all(len(coordinator.nodes()) == COORDINATOR_COUNT for coordinator in coordinators),
            lambda: Counter(len(coordinator.nodes()) for coordinator in coordinators),
        )
