"""Counts the reported joins of members that have stopped."""

from collections.abc import Collection, Sequence

from gossipgroups.events import Event, MemberJoinedGroup
from gossipgroups.protocol.convergence.operations import Outcome
from sims.engine import Process, Watcher


class Ghosts(Watcher):
    """Counts the joins of the `stopped` member ids at the `observers`."""

    def __init__(self, stopped: Collection[str], observers: Collection[Process]) -> None:
        self.joins = 0
        self._stopped = stopped
        self._observers = observers

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        if process in self._observers:
            joins = (event for event in events if isinstance(event, MemberJoinedGroup))
            self.joins += sum(event.member_id in self._stopped for event in joins)
