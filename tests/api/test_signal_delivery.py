"""Blocking waits run signal handlers even if the kernel delivers the signal to another thread."""

import signal
import subprocess
import sys
import threading
from contextlib import contextmanager

import pytest

import gossipgroups as gg
from gossipgroups.process import green_threads
from gossipgroups.process.futures import Future
from tests.support.waiting import LIMIT, free_port, wait_until

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs pthread_kill")
SIGNALS = 5
"""One signal could arrive before the wait has begun."""


@pytest.fixture(autouse=True)
def _short_slices(monkeypatch):
    monkeypatch.setattr(green_threads, "SIGNAL_INTERVAL", green_threads.SIGNAL_INTERVAL / 50)


@pytest.fixture
def coordinator():
    with gg.get_coordinator("gossip://", seeds=(), polled=True) as coordinator:
        yield coordinator


@contextmanager
def in_thread(function):
    thread = threading.Thread(target=function)
    thread.start()
    try:
        yield
    finally:
        thread.join()


@contextmanager
def signalled(finish):
    """Send signals to another thread, each after the handler of the previous one, and then call `finish`."""
    handled = []

    def send():
        try:
            for count in range(SIGNALS):
                signal.pthread_kill(threading.get_ident(), signal.SIGUSR1)
                wait_until(lambda count=count: len(handled) > count, "the handler has not run")
        finally:
            finish()

    previous = signal.signal(signal.SIGUSR1, lambda *_: handled.append(True))
    try:
        with in_thread(send):
            yield
    finally:
        signal.signal(signal.SIGUSR1, previous)
    assert len(handled) == SIGNALS


def test_wait_for_a_job_runs_signal_handlers(coordinator):
    job = gg.start_in_one(coordinator, "g", lambda stop: stop.wait())
    with signalled(coordinator.stop), pytest.raises(gg.CoordinatorClosed):
        job.get()


WAITS = {
    "result": lambda coordinator: coordinator.wait_stopped().get(),
    "result with timeout": lambda coordinator: coordinator.wait_stopped().get(2 * LIMIT),
    "events": lambda coordinator: list(coordinator.events()),
    "views": lambda coordinator: list(coordinator.views("g")),
}


@pytest.mark.parametrize("name", WAITS)
def test_wait_runs_signal_handlers(coordinator, name):
    with signalled(coordinator.stop):
        WAITS[name](coordinator)


def test_run_callbacks_runs_signal_handlers_while_another_thread_polls(coordinator):
    entered, released = threading.Event(), threading.Event()
    coordinator.watch_join_group("g", lambda event: entered.set() or released.wait())
    coordinator.join_group("g", create=True).get(LIMIT)
    with in_thread(coordinator.run_callbacks):
        assert entered.wait(LIMIT)
        with signalled(released.set):
            coordinator.run_callbacks()


def test_stop_runs_signal_handlers_while_another_thread_starts():
    address = f"127.0.0.1:{free_port()}"
    seed = gg.get_coordinator(f"gossip://?bind={address}", "seed", seeds=())
    joiner = gg.get_coordinator(f"gossip://{address}?join_timeout={2 * LIMIT}")
    with in_thread(joiner.start):
        wait_until(lambda: joiner.phase == "starting")
        with signalled(seed.start):
            joiner.stop()
    seed.stop()


def test_timeout_of_several_slices_expires():
    with pytest.raises(TimeoutError):
        Future().result(2.5 * green_threads.SIGNAL_INTERVAL)


IMPORT_IN_THREAD = """
import signal, threading
from concurrent.futures import ThreadPoolExecutor

def send():
    for _ in range(3):
        signal.pthread_kill(threading.get_ident(), signal.SIGTERM)
        handled.acquire()
    future.set_result(None)

with ThreadPoolExecutor() as pool:
    future = pool.submit(__import__, "gossipgroups.process.futures", fromlist=["Future"]).result().Future()
    handled = threading.Semaphore(0)
    signal.signal(signal.SIGTERM, lambda *_: handled.release())
    pool.submit(send)
    future.result()
"""


@pytest.mark.long
def test_main_thread_need_not_be_the_one_that_imported_the_library():
    subprocess.run([sys.executable, "-c", IMPORT_IN_THREAD], timeout=LIMIT, check=True)
