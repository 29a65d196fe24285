"""A scripted source of membership events, for the tests of callback dispatch."""

from collections.abc import Callable
from typing import Any

from gossipgroups.api.callbacks.dispatcher import Dispatcher
from gossipgroups.api.callbacks.watches import KINDS, Kind
from gossipgroups.events import Event, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.snapshot import ShardedViews, Snapshot
from tests.support.nodes import a_record, change_of

LEAVES, JOINS, ALL = KINDS


def joined(member: str) -> MemberJoinedGroup:
    return MemberJoinedGroup("g", True, member)


def left(member: str) -> MemberLeftGroup:
    return MemberLeftGroup("g", True, member, "left")


class Source:
    """A fake coordinator whose view changes immediately and whose events are delivered on demand."""

    def __init__(self, limit: int = 100) -> None:
        self.callbacks = Dispatcher(limit)
        self.members: set[str] = set()
        self.armed: list[str] = []
        """Actions for the next callbacks to perform after recording their event."""
        self.restart()

    def restart(self) -> None:
        """Simulate a restart: keep the watches and discard undelivered events."""
        self._undelivered: list[Event] = []
        self._sequence = 0
        self.callbacks.resume(self.snapshot)

    def snapshot(self) -> Snapshot:
        view = {member: a_record("g", member, 1) for member in self.members}
        return Snapshot(ShardedViews().but({"g": view}), change_count=self._sequence)

    def change(self, *members: str) -> None:
        """Toggle the membership of each member."""
        for member in members:
            self._undelivered.append(left(member) if member in self.members else joined(member))
            self.members ^= {member}

    def deliver(self, count: int | None = None) -> None:
        """Deliver the oldest changes as one batch."""
        count = len(self._undelivered) if count is None else count
        batch, self._undelivered = self._undelivered[:count], self._undelivered[count:]
        first = self._sequence
        self._sequence += len(batch)
        self.callbacks.deliver(list(map(change_of, batch)), first)

    def run(self) -> list[Any]:
        return self.callbacks.run()

    def watch(self, kind: Kind, callback: Callable[[Any], Any]) -> None:
        self.callbacks.watches.begin(kind, "g", callback, self.snapshot)
