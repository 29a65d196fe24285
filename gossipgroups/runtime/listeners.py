"""The functions through which a node reports to its coordinator."""

from collections.abc import Callable

from gossipgroups.events import Event
from gossipgroups.protocol.groups.view import MemberChange

EventListener = Callable[[list[Event], int], None]
"""Receives events and the sequence number of the first."""
ChangeListener = Callable[[list[MemberChange], int], None]
TurnListener = Callable[[float], None]
"""Called every few seconds at least, with the time of a clock that leaves out process pauses."""


class Listeners:
    """The gossip loop calls these, so they must not block."""

    __slots__ = ("on_changes", "on_events", "on_turn")

    def __init__(self) -> None:
        self.clear()

    def attach(self, on_events: EventListener, on_changes: ChangeListener, on_turn: TurnListener) -> None:
        """Start passing on what the node reports."""
        self.on_events, self.on_changes, self.on_turn = on_events, on_changes, on_turn

    def detach(self, *, keeps_changes: bool) -> None:
        """End the calls of `on_turn`, and perhaps of `on_changes`."""
        self.on_changes, self.on_turn = self.on_changes if keeps_changes else _ignore, _ignore

    def clear(self) -> None:
        """End all calls."""
        self.attach(_ignore, _ignore, _ignore)


def _ignore(*arguments: object) -> None:
    pass
