"""Polling and address helpers shared by the tests.

A wait that times out fails the test with `what`: a description, or a function that returns one.
"""

from __future__ import annotations

import random
import socket
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress

import trio

from gossipgroups import Address, BlockingCoordinator, Coordinator

LIMIT = 60.0
"""Default timeout in seconds, generous enough for a busy machine."""
PAUSE = 0.005
"""Polling interval in seconds."""


async def eventually(
    condition: Callable[[], object], what: object = "", limit: float = LIMIT, pause: float = PAUSE
) -> None:
    """Wait until `condition` is true, failing after `limit` seconds on trio's clock."""
    with trio.move_on_after(limit):
        while not condition():
            await trio.sleep(pause)
        return
    raise AssertionError(f"timed out after {limit:g} s: {what() if callable(what) else what}")


def wait_until(condition: Callable[[], object], what: object = "", limit: float = LIMIT) -> None:
    """Block until `condition` is true, failing after `limit` seconds."""
    deadline = time.monotonic() + limit
    while not condition():
        assert time.monotonic() < deadline, (
            f"timed out after {limit:g} s: {what() if callable(what) else what}"
        )
        time.sleep(PAUSE)


def address_of(coordinator: Coordinator | BlockingCoordinator) -> Address:
    return coordinator.node.address


def free_port() -> int:
    """A port that nobody holds now, neither for UDP nor for TCP.

    It is none of those that the system gives to whoever names none, as other tests do all the time.
    """
    while True:
        port = random.randrange(20_000, 32_000)
        with suppress(OSError), ExitStack() as stack:
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                stack.enter_context(socket.socket(socket.AF_INET, kind)).bind(("", port))
            return port
