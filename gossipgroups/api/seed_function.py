"""Runs the application's seed function in the application's trio run or in a worker thread.

The gossip loop awaits the result, usually from another thread. Cancelling that wait cancels the function,
except in a worker thread, where it runs to completion and its result is discarded. The result is checked
where the function runs, because a generator or a lazy database query would block the gossip loop.
"""

import inspect
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial

import trio

from gossipgroups.api.callables import require_sync
from gossipgroups.discovery.seeds import FindSeeds, check_seeds
from gossipgroups.discovery.threads import MAX_HUNG_CALLS_PER_KEY, TooManyHungCalls, run_in_thread
from gossipgroups.errors import InvalidValue
from gossipgroups.process.futures import Future, wait_for
from gossipgroups.process.green_threads import call_in_application
from gossipgroups.process.loop import call_in
from gossipgroups.settings.url import SeedList

Find = Callable[[], Awaitable[SeedList] | SeedList]
"""A user-supplied seed function, sync or async."""


def in_this_run(find: Find) -> FindSeeds:
    """Wrap `find` so that any trio run can await it, while it executes in the current run and context."""
    token, context = trio.lowlevel.current_trio_token(), copy_context()
    running = 0

    async def call(future: Future[SeedList], scope: trio.CancelScope) -> None:
        nonlocal running
        # A call can outlive its cancellation, for example in `trio.to_thread.run_sync`.
        if running >= MAX_HUNG_CALLS_PER_KEY:
            future.set_exception(TooManyHungCalls(running))
            return
        running += 1
        try:
            await _resolve_future(find, future, scope)
        finally:
            running -= 1

    async def wrapper() -> SeedList:
        future: Future[SeedList] = Future()
        scope = trio.CancelScope()

        def spawn() -> None:
            with suppress(RuntimeError):  # this run is ending, and the coordinator with it
                trio.lowlevel.spawn_system_task(call, future, scope, context=context.copy())

        call_in(token, spawn)
        try:
            return await wait_for(future)
        finally:
            call_in(token, scope.cancel)

    return wrapper


def in_a_thread(find: Callable[[], SeedList]) -> FindSeeds:
    """Wrap `find` in an async function that runs it in a worker thread.

    Raises `InvalidValue` if `find` is async.
    """
    require_sync(find, "seed function", "pass a synchronous function, which will run in a thread")
    return partial(_find_in_thread, find)  # can be pickled if `find` can


async def _find_in_thread(find: Callable[[], SeedList]) -> SeedList:
    def call() -> SeedList:
        try:
            return check_seeds(find())
        except SystemExit as error:  # it would end the gossip loop
            raise InvalidValue(repr(error)) from error

    return await run_in_thread(partial(call_in_application, call), key=find)


async def _resolve_future(find: Find, future: Future[SeedList], scope: trio.CancelScope) -> None:
    with scope:
        try:
            found = find()
            future.set_result(check_seeds(await found if inspect.isawaitable(found) else found))
        except trio.Cancelled:
            raise
        except BaseException as error:  # a system task must never raise, not even SystemExit
            future.set_exception(error if isinstance(error, Exception) else InvalidValue(repr(error)))
