"""Warns about nodes that are declared dead again and again, although they keep running."""

from collections.abc import Iterable
from typing import NamedTuple

from gossipgroups.events import DeclaredDead, Event, NodeFailed, NodeJoined
from gossipgroups.process.logs import logger
from gossipgroups.protocol.ids import NodeId

RETURNS = 3
"""Returns from death, each within `MAX_GAP` seconds of the one before, from which a node is flapping."""
MAX_GAP = 120.0
ADVICE = (
    "Its link is probably congested or lossy, or its process pauses. Raise its silent_timeout, or use "
    "preset=wan on every node"
)


class _Returns(NamedTuple):
    times: int
    last_event_at: float


class FlapLog:
    """Counts the returns of each node, including this one. A restarted process is another node.

    A flapping node also declares its peers dead. This node therefore blames itself only if two different
    peers tell it of its death, and then blames nobody else.
    """

    def __init__(self, coordinator: str) -> None:
        self.flapping: dict[NodeId, str] = {}
        """The names of the nodes that are flapping. Other threads may copy it."""
        self._coordinator = coordinator
        self._returns: dict[NodeId, _Returns] = {}
        """The returns of each node that has failed, in the order of their last events."""
        self._told_by: tuple[str | None, float] = None, -MAX_GAP
        self._own: NodeId | None = None

    def report(self, events: Iterable[Event], now: float) -> None:
        """Count the events, and forget the nodes that have been calm."""
        while self._returns:
            oldest = next(iter(self._returns))
            if self._returns[oldest].last_event_at >= now - MAX_GAP:
                break
            del self._returns[oldest]
            self.flapping.pop(oldest, None)
        for event in events:
            if isinstance(event, DeclaredDead):
                (previous, told_at), self._told_by = self._told_by, (event.told_by, now)
                if previous not in (None, event.told_by) and told_at > now - MAX_GAP:
                    self._own = event.node_id
                    self._count(event, now)
            elif isinstance(event, NodeFailed | NodeJoined) and self._own not in self._returns:
                self._count(event, now)

    def _count(self, event: DeclaredDead | NodeFailed | NodeJoined, now: float) -> None:
        if isinstance(event, NodeJoined) and event.node_id not in self._returns:
            return
        is_return = not isinstance(event, NodeFailed)
        count = self._returns.pop(event.node_id, _Returns(0, now)).times
        if is_return:
            count += 1
        self._returns[event.node_id] = _Returns(count, now)
        if is_return and str(count).rstrip("0") == str(RETURNS):  # and then at ten times as many
            self.flapping[event.node_id] = event.name
            logger.warning(
                "coordinator %(coordinator)r: node %(node)r at %(address)s keeps leaving and joining: it was "
                "declared dead at least %(count)d times while it ran. " + ADVICE,
                coordinator=self._coordinator,
                node=event.name,
                address=event.address,
                count=count,
            )
