"""Interrupts a call as a signal handler does."""

import gc
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any


def interrupt(call: Callable[[], object], at: int, handler: Callable[[], object]) -> bool:
    """Make a call, and interrupt it after `at` lines of Python, as a signal handler does.

    Returns whether the call ran long enough to be interrupted.
    """
    remaining = at
    was_tracing = sys.gettrace()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal remaining
        if event == "line":
            remaining -= 1
            if remaining == 0:
                sys.settrace(None)
                handler()
        return trace

    # A collection would add the lines of other tests' finalisers and hooks, in which no call may wait.
    gc.disable()
    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(was_tracing)
        gc.enable()
    return remaining <= 0
