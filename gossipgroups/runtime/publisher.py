"""Gives the results of a node's turns to the application: snapshots, events, and answers to its calls."""

from __future__ import annotations

import time
from itertools import repeat
from typing import Any

from gossipgroups.errors import CoordinatorClosed
from gossipgroups.events import Event, MemberCapabilitiesUpdated
from gossipgroups.protocol.convergence.operations import Applied, Done, Refused
from gossipgroups.protocol.node import Node
from gossipgroups.runtime.calls import Operation, Query
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.node_log import log_events, log_findings

HISTORY = 200
"""How many events are kept for the web page, which shows what happened before it was opened."""


class Publisher:
    """Publishes the results of one node through its handle."""

    def __init__(self, handle: NodeHandle) -> None:
        self.operations: dict[int, Operation] = {}
        """The operations that have not converged yet, by the number that the node gave them."""
        self.queries: list[Query[Any]] = []
        """The queries that wait until the node has applied all operations before them."""
        self._handle = handle
        self._events: list[Event] = []
        """Events that were not reported to the application yet."""

    def update_snapshot(self, node: Node) -> None:
        """Let the application see what the node holds now."""
        state = node.state
        if state.events or state.changed_groups or state.nodes_changed:
            handle, events = self._handle, node.events()
            self._events += events
            handle.snapshot = handle.snapshot.next(state, handle.snapshot.sequence + len(events))

    def publish(self, node: Node) -> None:
        """Report all that is new.

        The snapshot comes first: when the application gets an event or a result, getters must show it.
        """
        handle = self._handle
        self.update_snapshot(node)
        if node.findings.found:
            log_findings(node.findings.take(), handle.settings.name)
        if self._events:
            events, self._events = self._events, []
            log_events(events, handle.settings.name)
            self._remember(events)
            handle.on_events(events, handle.snapshot.sequence - len(events))
        for outcome in node.outcomes():
            match outcome:
                case Applied(number):
                    self.operations[number].applied.set_result(None)
                case Done(number, converged):
                    self.operations.pop(number).converged.set_result(converged)
                case Refused(number, error):
                    self.operations.pop(number).fail(error)
        if self.queries and node.idle:
            queries, self.queries = self.queries, []
            for query in queries:
                query.answer(handle.snapshot)

    def _remember(self, events: list[Event]) -> None:
        """Add events to the history, but no updated capabilities: some members update theirs all the time."""
        news = [each for each in events if not isinstance(each, MemberCapabilitiesUpdated)]
        if news:
            # Not in pairs: with hundreds of coordinators, these would be a fifth of all objects.
            times, before = self._handle.history
            times = (*times, *repeat(time.time(), len(news)))
            self._handle.history = times[-HISTORY:], (*before, *news)[-HISTORY:]

    def fail_unfinished(self) -> None:
        """Fail all calls that still wait for a result, as the node has ended."""
        for call in (*self.operations.values(), *self.queries):
            call.fail(CoordinatorClosed("the coordinator stopped before this had converged"))
