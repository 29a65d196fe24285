"""The base class of watchers. They are called for everything that happens, and must change nothing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import Address

if TYPE_CHECKING:
    from sims.engine.process import Process
    from sims.engine.simulation import Simulation


class Watcher:
    """Does nothing. A subclass overrides the methods for what it needs to know."""

    closely = False
    """Whether `called` must follow each datagram that a node gets, and not only the end of its turn."""

    def began(self, simulation: Simulation) -> None:
        """A simulation begins."""

    def started(self, process: Process) -> None:
        """A process was started; its node has not been called yet."""

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        """A node was called, and has returned these events and outcomes."""

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """A node is about to get a datagram."""

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """A node has accepted a datagram, or rejected it for this reason. `None`: accepted."""

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        """A process has sent a datagram. It arrives at these times: at none if it is lost."""

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        """Something was done to a process (crash, pause, …) or to the network."""


def takers(watchers: Sequence[Watcher], name: str) -> list[Watcher]:
    """The watchers that override this method. The others need not be called, which saves time."""
    return [each for each in watchers if getattr(type(each), name) is not getattr(Watcher, name)]
