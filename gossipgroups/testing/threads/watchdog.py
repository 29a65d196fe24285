"""Aborts a simulation whose virtual time stands still, and reports the stack that blocks it."""

from __future__ import annotations

import inspect
import signal
import threading
import time
import traceback
from types import FrameType

import trio

from gossipgroups.logs import error_hook
from gossipgroups.testing.threads import python_internals, turns
from gossipgroups.testing.threads.turns import NotSimulated, VirtualThread, VirtualTime, clock_offset

IDLE_LOAD = 0.005
"""The share of a CPU below which the process counts as blocked."""


def watch(run: VirtualTime, trio_thread: int) -> None:
    """Check the progress of a simulation until it is closed. This runs in a real thread."""
    now, step, cpu, stalled = run.now(), None, time.process_time(), 0.0
    while not run.closed.wait(interval := turns.STALL_TIMEOUT / 10):
        running, used, previous = run.running, time.process_time() - cpu, step
        frame = python_internals.frame_of(running.real.ident if running else trio_thread)
        awaited = run.real_threads.awaited
        task = _task_of(frame) if run.async_programs and run.skips_waits and not running else None
        step = (run.rounds, run.turns, task) if running or task or awaited else None
        if (run.groups and run.now() == now) or (step is not None and step == previous):
            # Count CPU time unless the process is blocked, so that a loaded machine changes nothing.
            stalled += used if used > IDLE_LOAD * interval else interval
        else:
            stalled = 0.0
        now, cpu = run.now(), cpu + used
        if awaited is not None:
            frame = python_internals.frame_of(awaited.ident)
        if stalled and _is_stopped_in_debugger(frame):
            stalled = 0.0
        elif stalled >= turns.STALL_TIMEOUT:
            stalled, is_first = stalled if run.groups else 0.0, not run.is_aborted
            run.abort(
                f"virtual time stood still for {turns.STALL_TIMEOUT:g} s: a loop never waits, or something "
                "waits for I/O or for a lock that was created before the simulation:\n"
                + "".join(traceback.format_stack(frame))
            )
            if task and not awaited and (error := run.error) and not (is_first and run.groups):
                python_internals.interrupt(trio_thread, _class_raising(error))
                if not is_first and used <= IDLE_LOAD * interval:
                    _end_wait_in_c(trio_thread)


def _end_wait_in_c(ident: int) -> None:
    """Wake the main thread with a signal, so that it notices a pending exception."""
    if ident == threading.main_thread().ident and hasattr(signal, "pthread_kill"):
        signal.pthread_kill(ident, signal.SIGINT)


def _class_raising(error: NotSimulated) -> type[NotSimulated]:
    """Return a class that stands for this error, because only a class can be raised in another thread."""
    return type(
        "NotSimulated", (NotSimulated,), {"__init__": lambda self: NotSimulated.__init__(self, str(error))}
    )


def _task_of(frame: FrameType | None) -> int | None:
    """Return a number that identifies the trio task on this stack, unless it is the test's own."""
    outermost = None
    while frame and frame.f_code is not trio.run.__code__:
        outermost, frame = frame if frame.f_code.co_flags & inspect.CO_COROUTINE else outermost, frame.f_back
    if outermost is None or outermost.f_back is None:
        return None
    for task in list(outermost.f_back.f_locals.values()):  # those of trio's scheduler
        if isinstance(task, trio.lowlevel.Task) and task.coro.cr_frame is outermost:
            return id(outermost) if task.context.get(clock_offset) or task.context.get(error_hook) else None
    return id(outermost)


def _is_stopped_in_debugger(frame: FrameType | None) -> bool:
    """Search only inside the turn or the trio run, because a debugger may also have started the thread."""
    while frame and frame.f_code not in (VirtualThread._run.__code__, trio.run.__code__):
        if python_internals.is_debugger(frame):
            return True
        frame = frame.f_back
    return False
