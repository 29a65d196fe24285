"""Opens each interface of the library, so that one thread can time them all in turn.

Every node takes its key from `GOSSIPGROUPS_KEYS`, which `section.py` sets.
"""

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from importlib import import_module
from typing import Any

import trio

from gossipgroups import BlockingCoordinator, Coordinator, get_coordinator, open_coordinator
from sims.interfaces.timing import Run
from sims.processes.cluster import WORKER_TIMEOUT

CLUSTER = "interfaces"
CAPABILITIES = {"port": 8000, "zone": "eu-west-1a", "skills": ["plan", "review"]}


def url_of(seed: str, *, is_plain: bool = False) -> str:
    """A plain cluster has another name, because a node refuses to start beside one that shares no key."""
    if is_plain:
        return f"gossip://{seed}/plain-{CLUSTER}?bind=127.0.0.1:0&keys=plain"
    return f"gossip://{seed}/{CLUSTER}?bind=127.0.0.1:0"


@contextmanager
def open_in_asyncio(url: str) -> Iterator[tuple[BlockingCoordinator, Run]]:
    """Yield a coordinator that was entered in an event loop, and a function that runs coroutines there."""
    with asyncio.Runner() as runner:
        run = runner.get_loop().run_until_complete
        coordinator = run(get_coordinator(url).__aenter__())
        try:
            yield coordinator, run
        finally:
            run(coordinator.__aexit__(None, None, None))


@contextmanager
def open_in_trio(seed: str) -> Iterator[tuple[Coordinator, Run]]:
    """Like `open_in_asyncio`. A trio coordinator's reads are plain functions, so any thread may use them."""
    opened: Future[tuple[Coordinator, Run]] = Future()
    is_done = threading.Event()

    async def hold_open() -> None:
        async with open_coordinator("in-trio", seeds=seed, cluster=CLUSTER) as coordinator:
            token = trio.lowlevel.current_trio_token()
            opened.set_result(
                (coordinator, lambda work: trio.from_thread.run(lambda: work, trio_token=token))
            )
            await trio.to_thread.run_sync(is_done.wait)

    thread = threading.Thread(target=trio.run, args=[hold_open])
    thread.start()
    try:
        yield opened.result(WORKER_TIMEOUT)
    finally:
        is_done.set()
        thread.join()


@contextmanager
def open_in_tooz(url: str) -> Iterator[Any]:
    driver = import_module("tooz.coordination").get_coordinator(url, b"in-tooz")
    driver.start()
    try:
        yield driver
    finally:
        driver.stop()
