"""The library changes its host process late, and only as `docs/process.md` lists."""

import json
import signal
import sys

import pytest

from tests.support.commands import run_code

OBSERVER = """
import atexit, gc, json, logging, os, random, signal, sys, threading, time, warnings
import concurrent.futures.thread, multiprocessing.pool, socket, trio

fork_hooks, register_at_fork = [], getattr(os, "register_at_fork", None)
if register_at_fork:
    os.register_at_fork = lambda **hooks: (fork_hooks.append(hooks), register_at_fork(**hooks))
exit_hooks, register = [], atexit.register
atexit.register = lambda hook, *rest: (exit_hooks.append(type(hook)), register(hook, *rest))[1]

def observe():
    owners = [atexit, gc, logging, os, random, signal, socket, sys, threading, time, warnings,
              threading.Thread, concurrent.futures.ThreadPoolExecutor, concurrent.futures.Future,
              multiprocessing.pool.ThreadPool, trio._core._run]
    found = {f"{owner.__name__}.{name}": value for owner in owners for name, value in vars(owner).items()
             if callable(value)}
    return found | {
        "fork hooks": len(fork_hooks), "exit hooks": len(exit_hooks), "gc.callbacks": list(gc.callbacks),
        "gc": (gc.isenabled(), gc.get_threshold()), "switch interval": sys.getswitchinterval(),
        "signals": [signal.getsignal(number) for number in signal.valid_signals()],
        "tracing": (sys.gettrace(), sys.getprofile(), threading.gettrace(), threading.getprofile()),
        "random": random.getstate(), "environment": dict(os.environ), "warnings": list(warnings.filters),
        "root logger": (logging.root.level, list(logging.root.handlers)), "importers": list(sys.meta_path),
        "threads": {thread.name for thread in threading.enumerate() if not thread.name.startswith("Trio")},
    }

def changes():
    global before
    old, before = before, observe()
    print(json.dumps(sorted(name for name in old | before if old.get(name) != before.get(name))))

def wait_for_threads():
    for thread in threading.enumerate():
        if thread.name.startswith("gossipgroups"):
            thread.join()

before = observe()
"""


def changes_of(program):
    result = run_code(OBSERVER + program)
    assert (result.returncode, result.stderr) == (0, "")
    return [json.loads(line) for line in result.stdout.splitlines()]


@pytest.mark.long
def test_only_a_started_coordinator_installs_hooks_and_only_once():
    program = """
from gossipgroups import *
coordinator = get_coordinator("gossip:///host", "a")
changes()
for _ in range(2):
    with coordinator:
        coordinator.join_group("g", create=True).get()
        start_in_one(coordinator, "g", lambda stop: None).get()
    wait_for_threads()
    changes()
"""
    on_import = [] if sys.platform == "win32" else ["fork hooks"]
    assert changes_of(program) == [on_import, ["exit hooks", "gc.callbacks", "threading._shutdown"], []]


@pytest.mark.long
@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="needs interval timers")
def test_collections_discard_no_exception_of_a_signal_handler():
    program = """
import gc, signal, threading, gossipgroups
def interrupt(*_):
    global has_fired
    has_fired = True
    raise KeyboardInterrupt
coordinator = gossipgroups.get_coordinator("gossip:///host", "a", seeds=())
coordinator.start()
coordinator.stop()
for thread in threading.enumerate():
    if thread.name.startswith("gossipgroups"):
        thread.join()
signal.signal(signal.SIGALRM, interrupt)
gc.freeze()  # any finaliser, such as the callback of a weak reference, could discard one too
gc.set_threshold(50)
for attempt in range(40):
    has_fired, rows = False, []
    try:
        signal.setitimer(signal.ITIMER_REAL, 0.002)
        while not has_fired:
            rows.append([attempt])
        print("lost")
    except KeyboardInterrupt:
        pass
"""
    result = run_code(program)
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
