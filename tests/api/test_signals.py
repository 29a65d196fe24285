"""A signal handler may use a coordinator, whatever the call that it has interrupted."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

import pytest

from gossipgroups import BlockingCoordinator, CoordinatorClosed, GroupEvent, get_coordinator
from gossipgroups.api.reentrancy import SharedLock

FEWEST = 20
"""Places at least at which each call is interrupted."""


def interrupt(call: Callable[[], object], at: int, handler: Callable[[], object]) -> bool:
    """Make a call, and interrupt it after `at` lines of Python, as a signal handler does.

    Returns whether the call had so many lines.
    """
    left = at
    was_tracing = sys.gettrace()

    def trace(frame: FrameType, event: str, argument: Any) -> Any:
        nonlocal left
        if event == "line":
            left -= 1
            if left == 0:
                sys.settrace(None)
                handler()
        return trace

    sys.settrace(trace)
    try:
        call()
    finally:
        sys.settrace(was_tracing)
    return left <= 0


def changes(one: BlockingCoordinator) -> None:
    one.join_group("g", create=True).get(5)
    one.leave_group("g").get(5)


def watches(one: BlockingCoordinator) -> None:
    one.watch_leave_group("g", print)
    one.unwatch_leave_group("g", print)


def streams(one: BlockingCoordinator) -> None:
    with one.events("g") as events:
        changes(one)
        assert isinstance(next(events), GroupEvent)


@pytest.mark.usefixtures("untraced")
@pytest.mark.parametrize("call", [changes, watches, streams])
def test_a_signal_handler_may_wait_for_a_result_at_any_place(call: Callable[[Any], None]) -> None:
    with get_coordinator("gossip:///signals?preset=local", "one") as one:
        one.watch_join_group("other", lambda event: None)

        def handler() -> None:
            one.join_group("other", create=True).get(5)
            one.leave_group("other").get(5)

        at = 1
        while interrupt(lambda: call(one), at, handler):
            at += 1
        assert at > FEWEST


def test_a_signal_handler_may_stop_a_coordinator_at_any_place() -> None:
    at, goes_on = 1, True
    while goes_on:
        one = get_coordinator("gossip:///signals?preset=local", "one")
        one.start()
        with suppress(CoordinatorClosed):
            goes_on = interrupt(lambda: changes(one), at, one.stop)  # noqa: B023 - called at once
        assert one.is_started is not goes_on
        if one.is_started:
            one.stop()
        at += 7
    assert at > FEWEST


def test_a_thread_that_begins_to_wait_gets_what_came_while_it_held_the_lock() -> None:
    lock, arrived = SharedLock(), list[int]()

    def add() -> None:
        arrived.append(1)
        lock.notify()

    with lock:
        loop = threading.Thread(target=lock.call, args=(add,))
        loop.start()
        loop.join()
        assert not arrived
        while not arrived:
            lock.wait()
