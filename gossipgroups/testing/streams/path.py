"""One direction of a simulated connection: the delivery of its segments, and its sender's timers."""

from collections.abc import Callable
from functools import partial
from random import Random

import trio

from gossipgroups.protocol.ids import Address
from gossipgroups.testing.connections import INITIAL_RTO, MAX_RTO, Action
from gossipgroups.testing.streams.stack import TcpStack


class Path:
    """Carries segments to a host, in order. `source` has the sender's host, and the client's port.

    Outside the trio run, where a thread or a finaliser may close a socket, it does nothing.
    """

    def __init__(self, stack: TcpStack, source: Address, target: str, rng: Random) -> None:
        self.source, self.target, self.rng = source, target, rng
        self.is_loopback = source.host == target
        self._stack = stack
        self._last_arrival = 0.0

    def send(
        self, arrived: Action, unanswered: Action, *, gap: float = 0.0, may_be_overtaken: bool = False
    ) -> None:
        """Send a segment once. It arrives at least `gap` seconds after the previous one.

        `unanswered` is called if the segment is lost, or has to wait at a paused machine. A bare
        acknowledgement `may_be_overtaken`, or its jitter would add to the latency of the reply behind it.
        """
        if not trio.lowlevel.in_trio_run():
            return

        def on_arrival() -> None:
            if self._stack.is_frozen(self.target):
                unanswered()
            self._stack.when_running(self.target, deliver)

        def deliver() -> None:
            if self._stack.is_down(self.target) and not self.is_loopback:
                unanswered()
            else:
                arrived()

        arrival = self._stack.arrival_time(self.source, self.target, self.rng)
        if arrival is None:
            unanswered()
            return
        arrival = max(arrival, self._last_arrival + gap)
        if not may_be_overtaken:
            self._last_arrival = arrival
        self._stack.call_at(arrival, self.source, on_arrival)

    def send_handshake(
        self, arrived: Action, given_up: Action, is_wanted: Callable[[], bool], delay: float = INITIAL_RTO
    ) -> None:
        """Send a segment of the handshake, and repeat it with a backoff for as long as it `is_wanted`."""

        def retry() -> None:
            if is_wanted():
                self.send_handshake(arrived, given_up, is_wanted, 2 * delay)

        self.send(arrived, partial(self.call_later, delay, retry) if delay <= MAX_RTO else given_up)

    def call_at(self, time: float, action: Action) -> None:
        """Set a timer of the sender's kernel. It waits while that machine is paused."""
        if trio.lowlevel.in_trio_run():
            self._stack.call_at(
                time, self.source, partial(self._stack.when_running, self.source.host, action)
            )

    def call_later(self, seconds: float, action: Action) -> None:
        """Like `call_at`, but after a delay."""
        if trio.lowlevel.in_trio_run():
            self.call_at(trio.current_time() + seconds, action)


class Timer:
    """A kernel timer, of which only the latest setting counts."""

    def __init__(self, path: Path, action: Action) -> None:
        self._path, self._action = path, action
        self._setting: object | None = None

    @property
    def is_set(self) -> bool:
        """Whether it will expire."""
        return self._setting is not None

    def set(self, time: float) -> None:
        """Make it expire at a virtual time, or at once if that has passed."""
        self._setting = setting = object()
        self._path.call_at(time, partial(self._expire, setting))

    def cancel(self) -> None:
        """Keep it from expiring."""
        self._setting = None

    def _expire(self, setting: object) -> None:
        if setting is self._setting:
            self._setting = None
            self._action()
