"""An interrupted start or stop raises the original exception and leaves no node or thread behind."""

import asyncio
import linecache
import re
import signal
import subprocess
import sys
import threading
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path

import pytest
import trio

import gossipgroups
from gossipgroups import Config, CoordinatorClosed, get_coordinator, open_coordinator
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import LIMIT, wait_until

pytestmark = pytest.mark.usefixtures("untraced")

LIBRARY = str(Path(gossipgroups.__file__).parent)
CONFIG = Config.local().but(local_socket=0)
MIN_LINES = 50
NO_SIGNAL_CHECK = re.compile(r"try:|except .*|return \w+|handle = self._handle")
"""Lines at the edge of a `try` block. CPython runs signal handlers only at calls and backward jumps."""


class Interrupter:
    """Calls `handler` at one line of the library per run, until every line is covered."""

    def __init__(self, handler, prefix=LIBRARY):
        self.fired = True
        self._handler, self._prefix = handler, prefix
        self._visited = set()

    def __iter__(self):
        while self.fired:
            self.fired = False
            yield self._armed()
        assert len(self._visited) > MIN_LINES

    @contextmanager
    def _armed(self):
        self._entered = set()
        sys.settrace(self._trace)
        try:
            yield
        finally:
            sys.settrace(None)

    def _trace(self, frame, event, _):
        if self.fired or not frame.f_code.co_filename.startswith(self._prefix):
            return None
        line = linecache.getline(frame.f_code.co_filename, frame.f_lineno).strip()
        if event != "line" or NO_SIGNAL_CHECK.fullmatch(line):
            return self._trace
        if line.startswith(("with ", "async with ")):
            # The second event on this line precedes `__exit__`, where there is no signal check either.
            self._entered ^= {(frame, frame.f_lineno)}
            if (frame, frame.f_lineno) not in self._entered:
                return self._trace
        if (stack := self._stack(frame)) not in self._visited:
            self._visited.add(stack)
            self.fired = True
            self._handler()
        return self._trace

    def _stack(self, frame):
        if not frame.f_code.co_filename.startswith(self._prefix):
            return ()
        return (frame.f_code, frame.f_lineno, *self._stack(frame.f_back))


def ctrl_c():
    raise KeyboardInterrupt


def library_threads():
    return {thread for thread in threading.enumerate() if thread.name.startswith("gossipgroups")}


@pytest.fixture(params=["first coordinator", pytest.param("second coordinator", marks=pytest.mark.extended)])
def check_cleanup(request, monkeypatch):
    """Yield a function that waits until all nodes and threads that the test started are gone."""
    handles, register = [], NodeHandle.register_abort

    def record(handle, abort):
        handles.append(handle)
        return register(handle, abort)

    def check():
        wait_until(lambda: library_threads() <= threads, library_threads)
        while handles:
            handles.pop().stopped.result(LIMIT)

    with get_coordinator("gossip:///bystander", "bystander", config=CONFIG) as bystander:
        if request.param == "first coordinator":
            bystander.stop()
        threads = library_threads()
        monkeypatch.setattr(NodeHandle, "register_abort", record)
        yield check


def make_coordinator(**options):
    coordinator = get_coordinator("gossip:///interrupts", "one", config=CONFIG, **options)
    with coordinator:  # completes the lazy imports
        return coordinator


def run_in_thread(coordinator, armed):
    with armed, coordinator:
        pass


def run_in_asyncio(coordinator, armed):
    async def main():
        async with coordinator:
            pass

    with armed:
        asyncio.run(main())


@pytest.mark.long
@pytest.mark.parametrize(
    ("run", "polled"),
    [
        (run_in_thread, False),
        pytest.param(run_in_thread, True, marks=pytest.mark.extended),
        (run_in_asyncio, False),
    ],
)
def test_exception_at_any_line_of_start_or_stop(run, polled, check_cleanup):
    coordinator, interrupter = make_coordinator(polled=polled), Interrupter(ctrl_c)
    run(coordinator, nullcontext())
    for armed in interrupter:
        with suppress(KeyboardInterrupt):
            run(coordinator, armed)
            assert not interrupter.fired, "the interrupt was swallowed"
        assert not coordinator.is_started
        check_cleanup()
        assert coordinator.phase == "stopped"
    with coordinator:
        events = []
        coordinator.watch_join_group("g", events.append)
        coordinator.join_group("g", create=True).get(LIMIT)
        wait_until(coordinator.run_callbacks if polled else lambda: events)


@pytest.mark.long
def test_signal_handler_calls_stop_at_any_line_of_start_or_stop(check_cleanup):
    coordinator = make_coordinator()

    def stop():
        with suppress(CoordinatorClosed):
            coordinator.stop()

    for armed in Interrupter(stop):
        with suppress(CoordinatorClosed):
            run_in_thread(coordinator, armed)
        assert not coordinator.is_started
        check_cleanup()


@pytest.mark.long
@pytest.mark.parametrize("isolation", ["thread", "task"])
def test_sigint_at_any_line_of_open_coordinator(isolation, check_cleanup):
    async def main():
        async with open_coordinator("one", seeds=(), config=CONFIG, isolation=isolation):
            pass

    modules = (
        "api/coordinator",
        "api/callbacks",
        "api/node_task",
        "process/thread.py",
        "runtime/runner",
        "process/futures",
    )
    prefixes = tuple(f"{LIBRARY}/{module}" for module in modules)
    interrupter = Interrupter(lambda: signal.raise_signal(signal.SIGINT), prefixes)
    for armed in interrupter:
        try:
            with armed:
                trio.run(main)
        except KeyboardInterrupt:  # not `suppress`, which also accepts exception groups
            pass
        else:
            assert not interrupter.fired, "the interrupt was swallowed"
        check_cleanup()


def test_asyncio_cancellation_in_each_phase(check_cleanup):
    coordinator = make_coordinator()

    async def use():
        async with coordinator:
            await asyncio.sleep(0)

    async def cancel_in(phase):
        task = asyncio.create_task(use())
        while coordinator.phase != phase and not task.done():
            await asyncio.sleep(0)
        if task.cancel():
            with pytest.raises(asyncio.CancelledError):
                await task
        return task.cancelled()

    for phase in ("starting", "running", "stopping"):
        assert any(asyncio.run(cancel_in(phase)) for _ in range(100))
        check_cleanup()


@pytest.mark.parametrize("seeds", [["unknown.example"], ["10.0.0.9"], list, trio.sleep_forever])
@pytest.mark.parametrize("delay", [0, 0.5, 7])
async def test_cancelled_start_does_not_wait_for_seeds(seeds, delay, autojump_clock):
    with SimulatedNetwork(), trio.move_on_after(delay) as scope:
        async with open_coordinator("one", bind="10.0.0.1:7946", seeds=seeds, join_timeout=600):
            pytest.fail("no seed can have replied")
    assert scope.cancelled_caught
    assert trio.current_time() < delay + 0.1


SIGNAL_AT_IMPORT = """
import os, sys
module, number = sys.argv.pop(1), int(sys.argv.pop(1))
sys.addaudithook(lambda event, args: event == "import" and args[0] == module and os.kill(1, number))
assert os.getpid() == 1
from gossipgroups.cli import main
main()
"""


@pytest.mark.long
@pytest.mark.usefixtures("lab")  # skips where namespaces cannot be created
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.parametrize("module", ["click", "trio"])
def test_pid_1_exits_on_a_signal_during_imports(module, number):
    command = ["unshare", "--pid", "--kill-child", sys.executable, "-c", SIGNAL_AT_IMPORT]
    command += [module, str(int(number)), "node", "--alone"]
    result = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT, check=False)
    assert (result.returncode, result.stderr) == (128 + number, "")
