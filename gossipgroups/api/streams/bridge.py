"""Carries events from the gossip loop to the application's trio run.

Events arrive in order. When the application falls too far behind, new events are dropped and an `EventsLost`
with their number is delivered instead, so memory stays bounded.
"""

from __future__ import annotations

from collections import deque

import trio

from gossipgroups.api.streams.queue import EVENTS_WAITING
from gossipgroups.events import Event, EventsLost
from gossipgroups.logs import logger
from gossipgroups.runtime.handle import EventListener
from gossipgroups.transport.reactor.loop import call_in

AFTER_ALL = 2**63
"""A sequence number higher than that of any event."""


class EventBridge:
    """Calls a listener in the trio run in which the bridge was made."""

    def __init__(self, listener: EventListener) -> None:
        self._listener = listener
        self._token = trio.lowlevel.current_trio_token()
        self._waiting: deque[tuple[list[Event], int, int]] = deque()
        """Batches of events, each with its first sequence number and the total lost before it."""
        # Each counter is written by one thread only. One shared counter would lose updates.
        self._sent = 0
        self._delivered = 0
        self._lost = 0
        self._lost_delivered = 0
        self._is_called = False
        """Whether a call of `_deliver` is on its way. One is enough, even if the application's loop hangs."""

    def send(self, events: list[Event], sequence: int) -> None:
        """Deliver events soon. Called in the gossip loop."""
        if self._sent - self._delivered + len(events) > EVENTS_WAITING:
            logger.error(
                "the application's loop is too far behind: %(count)d events were dropped. Do not block that "
                "loop",
                count=len(events),
            )
            self._lost += len(events)
        else:
            self._waiting.append((events, sequence, self._lost))
            self._sent += len(events)
        if not self._is_called:
            self._is_called = True
            call_in(self._token, self._deliver)

    def flush(self) -> None:
        """Deliver all queued events now. Called in the application's trio run."""
        self._deliver()

    def _deliver(self) -> None:
        self._is_called = False  # before the loop: an event that arrives after it needs another call
        lost = self._lost  # read once, before the loop: all batches that precede these losses are queued
        while self._waiting:
            events, sequence, lost_before = self._waiting.popleft()
            self._delivered += len(events)
            self._report_losses(lost_before)
            self._listener(events, sequence)
        self._report_losses(lost)

    def _report_losses(self, total: int) -> None:
        if total > self._lost_delivered:
            count, self._lost_delivered = total - self._lost_delivered, total
            self._listener([EventsLost(count)], AFTER_ALL)
