"""Interrupts a real program in its main thread, at a point where its event loop can unwind it."""

import inspect
import sys
from collections.abc import Callable, Iterable
from functools import partial
from itertools import pairwise
from traceback import walk_stack
from typing import Any
from weakref import WeakSet

import trio

from gossipgroups.api.stop_steps import Holder
from gossipgroups.process.green_threads import hub_of_green_thread

Unwind = Callable[[], BaseException]
"""Notes the interruption, and returns its exception."""

_watched_tasks: WeakSet[Any] = WeakSet()


def call_safely(function: Callable[[], object]) -> None:
    """From a signal handler, call a function now, or else in the running loop, which an error could break."""
    if (loop := _asyncio_loop()) is not None:
        loop.call_soon_threadsafe(function)
    elif trio.lowlevel.in_trio_run():
        trio.lowlevel.current_trio_token().run_sync_soon(function)
    elif (hub := hub_of_green_thread()) is not None:
        # An exit would end only this thread. From a bare greenlet, the hub passes it to the main one.
        hub.spawn(function)
    else:
        function()


def interrupt(holders: list[Holder], unwind: Unwind) -> None:
    """Cancel asyncio's main task or trio's blocks, or else raise."""
    if _asyncio_loop() is not None and (task := exit_if_cancelled(holders, unwind)) is not None:
        task.cancel()
        unwind()
    elif trio.lowlevel.in_trio_run():
        blocks = [holder.cancel for holder in holders if holder.cancel is not None]
        for cancel in blocks or [_cancel_main_task_of_trio]:
            cancel()
        unwind()
    else:
        raise unwind()


def exit_if_cancelled(holders: list[Holder], unwind: Unwind) -> Any:
    """Return asyncio's main task, if there is one, and make its cancellation end the program."""
    task = next((task for task in _find_main_tasks(holders) if task is not None and not task.done()), None)

    def exit_loop(ended: Any) -> None:
        if ended.cancelled():
            raise unwind()  # `asyncio.run` passes it on, and first lets the other tasks clean up

    if task is not None and task not in _watched_tasks:
        _watched_tasks.add(task)
        task.add_done_callback(exit_loop)
    return task


def is_in_process_pool() -> bool:
    """Return whether this is a worker of `ProcessPoolExecutor`, which would raise its exit in the parent."""
    modules = [frame.f_globals.get("__name__") for frame, _ in walk_stack(inspect.currentframe())]
    return ("concurrent.futures.process", "multiprocessing.process") in pairwise(modules)


def hide_interruption() -> None:
    """Print no traceback for an exit or a cancellation that a nursery or a task group has wrapped."""
    kinds = SystemExit, trio.Cancelled, getattr(sys.modules.get("asyncio"), "CancelledError", SystemExit)
    sys.excepthook = partial(_report_unless, kinds, sys.excepthook)


def _report_unless(
    kinds: tuple[type[BaseException], ...], report: Callable[..., object], *failure: Any
) -> None:
    _, others = BaseExceptionGroup("", [failure[1]]).split(kinds)
    if others is not None:
        report(*failure)


def _asyncio_loop() -> Any:
    try:
        return sys.modules["asyncio"].get_running_loop()
    except KeyError, AttributeError, RuntimeError:  # it may be half imported
        return None


def _find_main_tasks(holders: list[Holder]) -> Iterable[Any]:
    """Yield the task that Ctrl-C would cancel, for which asyncio has no function, and then the blocks'."""
    asyncio = sys.modules["asyncio"]
    for frame, _ in walk_stack(inspect.currentframe()):
        if frame.f_code is getattr(asyncio.Runner.run, "__code__", None):
            yield from (task for task in asyncio.all_tasks() if task.get_coro() is frame.f_locals["coro"])
    yield from (holder.task for holder in holders)


def _cancel_main_task_of_trio() -> None:
    if (root := trio.lowlevel.current_root_task()) is not None and root.child_nurseries:
        root.child_nurseries[-1].cancel_scope.cancel()
