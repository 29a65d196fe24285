"""The calls that an application sends to its node."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from gossipgroups.errors import GossipError
from gossipgroups.protocol.groups.rules import Command
from gossipgroups.protocol.keys import KeyRing
from gossipgroups.protocol.sightings import Sightings
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.transport.reactor.futures import Future, wait_for

T = TypeVar("T")


class Call:
    """Something that the application asks of its node. The gossip loop carries it out."""

    __slots__ = ()

    def fail(self, error: BaseException) -> None:
        """Tell the caller that this was not carried out. Does nothing for calls without a result."""


@dataclass(frozen=True, slots=True)
class Operation(Call):
    """Carry out a command on groups."""

    command: Command
    applied: Future[None] = field(default_factory=Future)
    """Done when the command has changed this node's state. Has the error if the command was refused."""
    converged: Future[bool] = field(default_factory=Future)
    """Done when the change was reported to the application: true if it had converged by then."""

    def fail(self, error: BaseException) -> None:  # noqa: D102
        self.applied.set_exception(error)
        self.converged.set_exception(error)

    async def wait(self, *, until_converged: bool = True) -> bool:
        """Wait in a trio task until the change has converged, or only until the command is applied.

        Returns false if the change was reported before it had converged.
        """
        if until_converged:
            return await wait_for(self.converged)
        await wait_for(self.applied)
        return True


@dataclass(frozen=True, slots=True)
class Query(Call, Generic[T]):
    """Read the snapshot after all operations that were sent before. `read` may raise a `GossipError`."""

    read: Callable[[Snapshot], T]
    result: Future[T] = field(default_factory=Future)

    def answer(self, snapshot: Snapshot) -> None:
        """Set the result of reading this snapshot."""
        try:
            self.result.set_result(self.read(snapshot))
        except GossipError as error:
            self.fail(error)

    def fail(self, error: BaseException) -> None:  # noqa: D102
        self.result.set_exception(error)


@dataclass(frozen=True, slots=True)
class Look(Call):
    """Copy what the node has seen of the others itself."""

    result: Future[Sightings] = field(default_factory=Future)

    def fail(self, error: BaseException) -> None:  # noqa: D102
        self.result.set_exception(error)


@dataclass(frozen=True, slots=True)
class ChangeKeys(Call):
    """Replace the node's key ring by the one that `change` returns. `change` may raise a `GossipError`."""

    change: Callable[[KeyRing, Snapshot], KeyRing]
    result: Future[None] = field(default_factory=Future)

    def fail(self, error: BaseException) -> None:  # noqa: D102
        self.result.set_exception(error)


class RenewLease(Call):
    """Start the application's lease anew."""


class Stop(Call):
    """Leave the cluster, then end."""
