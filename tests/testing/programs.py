"""Small programs that run unchanged on a simulated network and as real processes.

As a script, this runs one program as a child process of the differential test.
"""

import asyncio
import atexit
import os
import signal
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, suppress

import trio

from gossipgroups import Config, get_coordinator, open_coordinator, start_in_one

GROUP = "workers"
CONFIG = Config(busy_timeout=5)
"""Limits the wait for a stopped process to be dropped."""
CLEANUP = 0.05
"""Seconds that a cleanup step takes."""
TICK = 0.02


class Trio:
    """The operations that the programs need, in trio."""

    sleep = staticmethod(trio.sleep)
    Event = trio.Event

    @staticmethod
    def coordinator(name, bind, seed):
        return open_coordinator(name, bind=bind, seeds=[seed], config=CONFIG)

    @staticmethod
    async def uninterrupted(function):
        with trio.CancelScope(shield=True):
            await function()

    @staticmethod
    @asynccontextmanager
    async def background(*functions):
        async with trio.open_nursery() as nursery:
            for function in functions:
                nursery.start_soon(function)
            yield


class Asyncio:
    """The operations that the programs need, in asyncio."""

    sleep = staticmethod(asyncio.sleep)
    Event = asyncio.Event

    @staticmethod
    def coordinator(name, bind, seed):
        return get_coordinator(f"gossip://{seed}?bind={bind}", name, config=CONFIG)

    @staticmethod
    async def uninterrupted(function):
        await function()  # asyncio delivers a cancellation only once

    @staticmethod
    @asynccontextmanager
    async def background(*functions):
        tasks = [asyncio.create_task(function()) for function in functions]
        yield tasks  # left for `asyncio.run` to cancel


LIBRARIES = {"trio": Trio, "asyncio": Asyncio}


async def idle(library, coordinator, record):
    """Has no cleanup of its own."""
    record("ready")
    await library.Event().wait()


async def busy(library, coordinator, record):
    """Works in a background task. On the way out, both tasks save their state, and it leaves its group."""
    cancelled, main_saved = [], library.Event()

    async def save_work():
        await main_saved.wait()
        await library.sleep(CLEANUP)
        record("worker saved")

    async def work():
        try:
            while True:
                await library.sleep(TICK)
                record("tick")
        finally:
            cancelled.append(True)
            await library.uninterrupted(save_work)

    async def drain():
        await library.sleep(CLEANUP)
        record("worker was cancelled first" if cancelled else "worker is still running")
        await coordinator.leave_group(GROUP)
        record("main task saved")
        main_saved.set()

    async with library.background(work):
        try:
            await idle(library, coordinator, record)
        finally:
            await library.uninterrupted(drain)


async def handler(library, coordinator, record):
    """Handles SIGTERM in asyncio, so that its cleanup is ordinary code rather than a `finally` block."""
    stopping = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stopping.set)
    record("ready")
    await stopping.wait()
    await asyncio.sleep(CLEANUP)
    record("saved")
    sys.exit(0)


PROGRAMS = {"idle": idle, "busy": busy, "handler": handler}


async def member(backend, name, bind, seed, record):
    """Join the group under the name of a program, and run that program."""
    library = LIBRARIES[backend]
    async with library.coordinator(name, bind, seed) as coordinator:
        await coordinator.join_group(GROUP, create=True)
        await PROGRAMS[name](library, coordinator, record)


def idle_thread(coordinator, record):
    """Has no cleanup of its own."""
    with coordinator:
        coordinator.join_group(GROUP, create=True).get()
        record("ready")
        threading.Event().wait()


def busy_threads(coordinator, record):
    """Works in a second thread. On the way out, both threads save their state, and it leaves its group."""
    stopping = threading.Event()

    def work():
        while not stopping.wait(TICK):
            record("tick")
        time.sleep(CLEANUP)
        record("worker saved")

    with coordinator:
        coordinator.join_group(GROUP, create=True).get()
        threading.Thread(target=work).start()
        try:
            record("ready")
            threading.Event().wait()
        finally:
            time.sleep(CLEANUP)
            coordinator.leave_group(GROUP).get()
            record("main thread saved")
            stopping.set()


def handler_thread(coordinator, record):
    """Handles SIGTERM, and leaves its job, its pool and its coordinator to the interpreter's exit."""
    running, stopping, pool = threading.Event(), threading.Event(), ThreadPoolExecutor()

    def job(stop):
        running.set()
        pool.submit(stop.wait).result()
        time.sleep(CLEANUP)
        record("job saved")

    def outlive_main_thread():
        stopping.wait()
        time.sleep(CLEANUP)
        record("last thread saved")

    def never():
        record("unregistered handler ran")

    signal.signal(signal.SIGTERM, lambda number, frame: stopping.set())
    coordinator.start()
    coordinator.join_group(GROUP, create=True).get()
    start_in_one(coordinator, GROUP, job)
    threading.Thread(target=outlive_main_thread).start()
    atexit.register(lambda: record(f"exit handler saw {sorted(coordinator.get_members(GROUP).get())}"))
    atexit.unregister(atexit.register(never))
    running.wait()
    time.sleep(CLEANUP)
    record("ready")
    stopping.wait()
    sys.exit(0)


BLOCKING_PROGRAMS = {"idle": idle_thread, "busy": busy_threads, "handler": handler_thread}


def blocking_member(name, bind, seed, record):
    """Like `member`, for a blocking program."""
    BLOCKING_PROGRAMS[name](Asyncio.coordinator(name, bind, seed), record)


def main(backend, name, seed, path):
    log = os.open(path, os.O_WRONLY | os.O_APPEND)
    arguments = (backend, name, "127.0.0.1:0", seed, lambda text: os.write(log, f"{text}\n".encode()))

    async def cancel_on_sigint():
        with trio.open_signal_receiver(signal.SIGINT) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(member, *arguments)
                await anext(signals)
                nursery.cancel_scope.cancel()

    if backend == "trio":
        trio.run(cancel_on_sigint)
    else:
        signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job inherits SIG_IGN
        with suppress(KeyboardInterrupt):
            if backend == "threads":
                blocking_member(*arguments[1:])
            else:
                asyncio.run(member(*arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
