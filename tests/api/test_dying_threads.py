"""A thread that dies is logged, and is replaced or fails its coordinator. Peers take over its work."""

import logging
import threading

import pytest

import gossipgroups as gg
from gossipgroups.process.log_queue import LogQueue
from tests.support.blocking_members import open_members
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")


@pytest.fixture
def member():
    with open_members() as start:
        yield start


@pytest.fixture
def kill_next(monkeypatch):
    """Return a function that breaks the next thread of a name, like a faulty wrapper of `Thread.start`."""
    start, doomed = threading.Thread.start, set()

    def start_broken(thread):
        if thread.name in doomed:
            doomed.remove(thread.name)
            thread.run = lambda: 1 / 0
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_broken)
    # The threads of an earlier test may still be running.
    monkeypatch.setattr("gossipgroups.process.thread._current", None)
    monkeypatch.setattr("gossipgroups.process.log_queue._queue", LogQueue())
    return doomed.add


def assert_failed(coordinator, cause):
    with pytest.raises(gg.CoordinatorClosed, match="crashed") as raised:
        coordinator.wait_stopped().get(LIMIT)
    assert isinstance(raised.value.__cause__, cause)


def test_start_raises_if_the_gossip_thread_dies(kill_next):
    kill_next("gossipgroups")
    coordinator = gg.get_coordinator("gossip:///dying", "a", seeds=())
    with pytest.raises(ZeroDivisionError):
        coordinator.start()
    with coordinator:
        assert coordinator.create_group("g").get(LIMIT)


def test_records_are_written_although_the_log_thread_died(kill_next, caplog):
    kill_next("gossipgroups-log")
    with caplog.at_level(logging.INFO, "gossipgroups"), gg.get_coordinator("gossip:///dying", "a", seeds=()):
        wait_until(lambda: "is ready" in caplog.text, lambda: caplog.text)
    assert "'gossipgroups-log' has died of ZeroDivisionError" in caplog.text


def test_coordinator_fails_without_its_callbacks(kill_next, caplog):
    kill_next("gossipgroups-callbacks")
    with gg.get_coordinator("gossip:///dying", "a", seeds=()) as coordinator:
        assert_failed(coordinator, ZeroDivisionError)
    assert "'gossipgroups-callbacks' has died" in caplog.text


def test_peer_takes_over_when_a_log_filter_kills_the_callbacks(member, monkeypatch):
    def work(name):
        return lambda stop: (running.append(name), stop.wait(), running.remove(name))

    a, running = member("a"), []
    with gg.start_in_one(a, "g", work("a")):
        wait_until(lambda: running == ["a"], lambda: running)
        b = member("b")
        with gg.start_in_one(b, "g", work("b")):
            logger = logging.getLogger("gossipgroups")
            monkeypatch.setattr(logger, "filters", [lambda record: "callback" not in record.msg or {}["key"]])
            a.watch_join_group("other", lambda event: 1 / 0)
            b.join_group("other", create=True)
            assert_failed(a, KeyError)
            wait_until(lambda: running == ["b"], lambda: running)


def test_coordinator_fails_without_the_supervisor_of_a_job(member, kill_next):
    a, b = member("a"), member("b")
    kill_next("gossipgroups-jobs")
    with gg.start_in_one(a, "g", lambda stop: "a") as job, pytest.raises(gg.CoordinatorClosed):
        job.get(LIMIT)
    assert_failed(a, ZeroDivisionError)
    assert gg.start_in_one(b, "g", lambda stop: "b").get(LIMIT) == "b"


def test_error_of_a_job_is_raised_although_a_log_filter_kills_its_thread(member, monkeypatch):
    a = member("a")
    monkeypatch.setattr(
        logging.getLogger("gossipgroups"), "filters", [lambda r: "raised" not in r.msg or {}[0]]
    )
    with pytest.raises(ZeroDivisionError):
        gg.start_in_one(a, "g", lambda stop: 1 / 0, retry=False).get(LIMIT)


def test_job_is_retried_in_a_new_thread(member, kill_next):
    a = member("a")
    kill_next("gossipgroups-job-0")
    assert gg.start_in_one(a, "g", lambda stop: "done", retry=True).get(LIMIT) == "done"
    assert a.stats()["job_failures"] == 1


def test_request_fails_and_the_next_gets_a_new_thread(member, kill_next):
    a = member("a")
    a.answer("g", "echo", lambda sender, value: value)
    kill_next("gossipgroups-handler")
    assert a.ask("g", "echo", 1).get(LIMIT).failed == {"a": "error"}
    assert a.ask("g", "echo", 2).get(LIMIT).values == {"a": 2}


def test_job_thread_that_cannot_be_watched_still_runs_with_a_warning(member, monkeypatch, caplog):
    a = member("a")
    monkeypatch.setattr(threading, "_make_invoke_excepthook", lambda: None)
    assert gg.start_in_one(a, "g", lambda stop: "done").get(LIMIT) == "done"
    assert "cannot watch thread 'gossipgroups-jobs'" in caplog.text
