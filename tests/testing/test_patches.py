"""A simulation leaves its process as it found it."""

import asyncio
import logging
import subprocess
import sys
import sysconfig
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import wraps
from types import ModuleType

import pytest
import trio
import trio.testing

from gossipgroups import get_coordinator, open_coordinator
from gossipgroups.testing import Schedule, SimulatedNetwork
from gossipgroups.testing.threads.turns import outside

URL = "gossip://alpha?bind=0.0.0.0:7946"


async def in_trio(host):
    async with open_coordinator(host, bind="0.0.0.0:7946", seeds=["alpha"]):
        await trio.sleep_forever()


async def in_asyncio(host):
    async with get_coordinator(URL, host):
        await asyncio.Event().wait()


def in_threads(host):
    with get_coordinator(URL, host), ThreadPoolExecutor() as pool:
        pool.submit(time.sleep, 1).result()
        time.sleep(100)


def play(program=in_threads, backend="threads", during=lambda: None):
    Schedule(("alpha",)).play(program, backend=backend, within=0, after_calm=lambda up: during() or True)


def snapshot():
    """Return the globals of all other packages, and the attributes of their classes."""
    found = {}
    for module_name, module in sys.modules.copy().items():
        if isinstance(module, ModuleType) and not module_name.startswith("gossipgroups"):
            for name, value in vars(module).copy().items():
                found[module_name, name] = value
                if isinstance(value, type):
                    found |= {(module_name, name, key): each for key, each in vars(value).items()}
    return found


def changes(before):
    """Return the names that were rebound or deleted, and the methods that were added."""
    after, missing = snapshot(), object()
    filled = {key for key, value in before.items() if type(value).__name__ not in ("NoneType", "lazy_import")}
    changed = {key for key in filled if after.get(key, missing) is not before[key]}
    return changed | {
        key for key in after.keys() - before if key[2:] and key[:2] in before and callable(after[key])
    }


def overlap():
    """Start a play during another, which ends first."""
    first_ended, second_began = threading.Event(), threading.Event()
    asked, times = threading.Event(), []

    @outside()
    def let_second_begin():
        asked.set()
        second_began.wait()

    @outside()
    def pause():
        second_began.set()
        first_ended.wait()

    def tick(host):
        for _ in range(3):
            time.sleep(4)
            times.append(time.monotonic())
        time.sleep(100)

    def second():
        asked.wait()
        try:
            Schedule(("alpha",)).play(tick, backend="threads", within=10, ready=lambda up: pause() or True)
        finally:
            second_began.set()

    with ThreadPoolExecutor() as pool:
        result = pool.submit(second)
        try:
            play(during=let_second_begin)
        finally:
            asked.set()
            first_ended.set()
    result.result()
    assert times == [4, 8, 12]


def outlive():
    ended = threading.Event()
    with SimulatedNetwork():
        (thread := threading.Thread(target=ended.wait)).start()
    ended.set()
    thread.join()


def fail():
    with pytest.raises(ZeroDivisionError):
        play(lambda host: 1 / 0)


def fail_to_start_a_thread():
    with SimulatedNetwork(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(threading, "_start_joinable_thread", lambda *args, **kwargs: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            threading.Thread().start()


def end_the_block_before_the_run():
    async def main():
        for _ in range(2):
            with SimulatedNetwork(hosts=["alpha"]) as network:
                await network.run_threads("alpha", time.sleep, 1)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def import_during_a_play():
    def load():
        late.sleep = time.sleep
        sys.modules["late"] = late

    late = ModuleType("late")
    play(during=load)
    assert late.sleep is time.sleep


def wrap_during_a_play():
    def wrap():
        for owner, name in targets:
            real = getattr(owner, name)
            patch.setattr(owner, name, wraps(real)(lambda *args, real=real, **kwargs: real(*args, **kwargs)))
            wrappers.append(getattr(owner, name))

    targets = [
        (threading.Thread, "start"),
        (ThreadPoolExecutor, "submit"),
        (logging.Logger, "handle"),
        (time, "sleep"),
    ]
    wrappers = []
    with pytest.MonkeyPatch.context() as patch:
        play(during=wrap)
        play()
        assert [getattr(owner, name) for owner, name in targets] == wrappers
        with ThreadPoolExecutor() as pool:
            assert pool.submit(threading.get_ident).result() != threading.get_ident()
    play()  # the wrappers that were covered are outermost again


SIMULATIONS = {
    "unused": SimulatedNetwork,
    "trio": lambda: play(in_trio, "trio"),
    "asyncio": lambda: play(in_asyncio, "asyncio"),
    "threads": play,
    "nested": lambda: play(during=play),
    **{
        function.__name__: function
        for function in (
            overlap,
            outlive,
            fail,
            fail_to_start_a_thread,
            end_the_block_before_the_run,
            import_during_a_play,
            wrap_during_a_play,
        )
    },
}


def compare():
    sysconfig.get_config_vars()  # initialises its globals
    before, threads = snapshot(), threading.enumerate()
    for name, simulate in SIMULATIONS.items():
        simulate()
        assert (changes(before), threading.enumerate()) == (set(), threads), (name, changes(before))


@pytest.mark.long
def test_process_is_unchanged_after_each_simulation():
    # In a new process, because a thread that has outlived an earlier test keeps wrappers installed.
    code = "from tests.testing.test_patches import compare; compare()"
    done = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=300, check=False
    )
    assert done.returncode == 0, done.stderr
