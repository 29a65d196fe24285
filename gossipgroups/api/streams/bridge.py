"""Carries events from the gossip loop to the application's trio run.

Events arrive in order. To bound memory, events are dropped and counted in an `EventsLost` when the
application falls too far behind.
"""

from __future__ import annotations

from collections import deque

import trio

from gossipgroups.api.streams.queue import MAX_QUEUED_EVENTS
from gossipgroups.events import Event, EventsLost
from gossipgroups.logs import logger
from gossipgroups.runtime.handle import EventListener
from gossipgroups.transport.reactor.loop import call_in

MAX_SEQUENCE = 2**63
"""A sequence number higher than that of any event."""


class EventBridge:
    """Calls a listener in the trio run that created the bridge."""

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
        self._scheduled = False
        """Whether `_deliver` is already scheduled, so that calls do not pile up in a blocked loop."""

    def send(self, events: list[Event], sequence: int) -> None:
        """Queue events for delivery. Called in the gossip loop."""
        if self._sent - self._delivered + len(events) > MAX_QUEUED_EVENTS:
            logger.error(
                "the application's loop is too far behind: %(count)d events were dropped; do not block "
                "that loop",
                count=len(events),
            )
            self._lost += len(events)
        else:
            self._waiting.append((events, sequence, self._lost))
            self._sent += len(events)
        if not self._scheduled:
            self._scheduled = True
            call_in(self._token, self._deliver)

    def flush(self) -> None:
        """Deliver all queued events now. Called in the application's trio run."""
        self._deliver()

    def _deliver(self) -> None:
        self._scheduled = False  # clear before draining, so that a later event schedules another call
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
            self._listener([EventsLost(count)], MAX_SEQUENCE)
