"""The gossip thread neither runs the application's logging code nor waits for it."""

import itertools
import logging
import threading
import time
from contextlib import contextmanager

import pytest

from gossipgroups import get_coordinator
from gossipgroups.process import log_queue, thread
from tests.support.waiting import LIMIT, wait_until

URL = "gossip:///log-queue?preset=local"


class Collector(logging.Handler):
    """A handler that blocks until `is_reachable` is set."""

    def __init__(self):
        super().__init__()
        self.is_reachable = threading.Event()
        self.records = []

    def emit(self, record):
        self.is_reachable.wait()
        self.records.append(record)

    def find(self, text):
        return [record for record in list(self.records) if text in record.getMessage()]


@pytest.fixture
def collector(caplog):
    caplog.set_level(logging.INFO, "gossipgroups")
    logging.getLogger("gossipgroups").addHandler(handler := Collector())
    yield handler
    handler.is_reachable.set()
    wait_until(lambda: not log_queue.current()._calls)
    logging.getLogger("gossipgroups").removeHandler(handler)


def change_membership():
    with get_coordinator(URL, "a") as a, get_coordinator(URL, "b") as b:
        assert a.join_group("workers", create=True).get(LIMIT)
        assert b.join_group("workers").get(LIMIT)
        return a.stats()


def test_blocked_handler_delays_records_but_not_the_nodes(collector):
    began = time.time()
    change_membership()
    ended = time.time()
    collector.is_reachable.set()
    wait_until(lambda: collector.find("'a' has stopped"))
    first = collector.find("has started")[0]
    assert (first.coordinator, first.funcName, first.module) == ("a", "run", "driver")
    assert all(began <= record.created <= ended for record in collector.records)


def test_overflow_is_counted_and_reported(collector, monkeypatch):
    monkeypatch.setattr(log_queue, "MAX_RECORDS", 2)
    before = log_queue.current().dropped
    assert change_membership()["dropped_logs"] > before
    collector.is_reachable.set()
    wait_until(lambda: collector.find("were dropped"))
    assert len(collector.records) == 3
    assert collector.records[-1].count == log_queue.current().dropped - before


def test_queue_that_never_empties_retains_nothing_for_written_records():
    def emit():
        if next(numbers) < 100:
            records.put(emit)
        retained.append(len(records._changed._outcomes))

    records, numbers, retained = log_queue.LogQueue(), itertools.count(), []
    records.put(emit)
    records.write()
    assert retained == [1] * 101


def test_stop_waits_for_a_slow_handler(collector, monkeypatch):
    monkeypatch.setattr(log_queue, "FLUSH_TIMEOUT", LIMIT)
    with get_coordinator(URL, "a") as coordinator:
        stopped = coordinator.wait_stopped()
        threading.Timer(0.2, collector.is_reachable.set).start()
    assert stopped.done()
    assert collector.find("has stopped")


def test_restarts_do_not_accumulate_blocked_threads(collector, monkeypatch):
    monkeypatch.setattr(log_queue, "FLUSH_TIMEOUT", 0)
    for _ in range(3):
        with get_coordinator(URL, "a"):
            pass
        wait_until(lambda: all(other.name != "gossipgroups" for other in threading.enumerate()))
    wait_until(lambda: [other.name for other in threading.enumerate()].count("gossipgroups-log") == 1)


@contextmanager
def record_factory(hook):
    original = logging.getLogRecordFactory()
    logging.setLogRecordFactory(lambda *arguments: hook() or original(*arguments))
    try:
        yield
    finally:
        logging.setLogRecordFactory(original)


@pytest.mark.parametrize("error", [ValueError, SystemExit])
def test_broken_record_factory_loses_only_its_records(error, caplog, capsys):
    def fail():
        in_gossip_thread.append(thread.is_current())
        raise error("broken factory")

    in_gossip_thread = []
    caplog.set_level(logging.INFO, "gossipgroups")
    with record_factory(fail):
        change_membership()
    assert len(in_gossip_thread) > 2
    assert not any(in_gossip_thread)
    assert "broken factory" in capsys.readouterr().err


def test_nodes_run_while_logging_is_being_configured():
    with get_coordinator(URL, "warm-up"):
        pass
    logging.getLogger("gossipgroups").setLevel(logging.NOTSET)  # clears the cache of levels
    with logging._lock:  # `dictConfig` holds it while it closes the old handlers
        change_membership()
