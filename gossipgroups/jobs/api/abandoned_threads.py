"""Keeps a run's claim while a call of `asyncio.to_thread` that it has abandoned still executes.

Such a call is a `functools.partial` of `Context.run`, for a copy of the run's context. It is found on the
stacks of the executors' threads, so that no executor has to be replaced.
"""

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextvars import Context
from functools import lru_cache, partial
from traceback import walk_stack

from gossipgroups.api.exit import is_of_executor
from gossipgroups.jobs.api.supervisor import current_run
from gossipgroups.jobs.runtime.calls import Grant
from gossipgroups.process.logs import logger
from gossipgroups.process.stacks import package_of
from gossipgroups.transport.network import in_asyncio

CHECK_INTERVAL = 0.05


async def outlast_threads(grant: Grant, seconds: float) -> None:
    """Wait for a run's calls. The limit is for one that never returns, such as `Queue.get`."""
    if in_asyncio.get():  # a simulation waits for each call at once
        return
    loop = asyncio.get_running_loop()
    deadline = loop.time() + seconds
    while grant in _grants_in_threads(loop):
        if loop.time() >= deadline:
            logger.warning(
                "a job moves although its call of asyncio.to_thread has not returned after %(seconds)g s; "
                "give that call a timeout, or use to_thread_and_wait",
                seconds=seconds,
            )
            return
        await asyncio.sleep(CHECK_INTERVAL)


@lru_cache(maxsize=1)
def _grants_in_threads(loop: asyncio.AbstractEventLoop) -> frozenset[Grant]:
    """The result lasts for one turn of the loop, in which thousands of named keys may end."""
    loop.call_soon(_grants_in_threads.cache_clear)
    runs = (context.get(current_run) for context in _contexts_in_threads())
    return frozenset(run.grant for run in runs if run is not None)


def _contexts_in_threads() -> Iterator[Context]:
    workers = [thread.ident or 0 for thread in threading.enumerate() if is_of_executor(thread)]
    stacks = sys._current_frames() if workers else {}
    for innermost in filter(None, map(stacks.get, workers)):
        for frame, _ in walk_stack(innermost):
            for value in frame.f_locals.values() if package_of(frame) == "concurrent" else ():
                if type(value) is partial and type(owner := getattr(value.func, "__self__", None)) is Context:
                    yield owner
