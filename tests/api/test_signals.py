"""A signal handler can use a coordinator while interrupting any other call."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

from gossipgroups import BlockingCoordinator, CoordinatorClosed, GroupEvent, get_coordinator
from tests.api.interrupts import interrupt

MIN_LINES = 20
"""Minimum number of lines at which each call must be interrupted."""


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


@pytest.mark.long
@pytest.mark.usefixtures("untraced")
@pytest.mark.parametrize("call", [changes, pytest.param(watches, marks=pytest.mark.extended), streams])
def test_signal_handler_can_await_a_result_at_any_line(call: Callable[[Any], None]) -> None:
    with get_coordinator("gossip:///signals?preset=local", "one") as one:
        one.watch_join_group("other", lambda event: None)

        def handler() -> None:
            one.join_group("other", create=True).get(5)
            one.leave_group("other").get(5)

        at = 1
        while interrupt(lambda: call(one), at, handler):
            at += 1
        assert at > MIN_LINES


@pytest.mark.long
def test_signal_handler_can_stop_coordinator_at_any_line() -> None:
    at, interrupted = 1, True
    while interrupted:
        one = get_coordinator("gossip:///signals?preset=local", "one")
        one.start()
        with suppress(CoordinatorClosed):
            interrupted = interrupt(lambda: changes(one), at, one.stop)  # noqa: B023 - called immediately
        assert one.is_started is not interrupted
        if one.is_started:
            one.stop()
        at += 7
    assert at > MIN_LINES
