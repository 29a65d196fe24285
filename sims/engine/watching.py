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
    """Base class for read-only observers of a simulation. Override the hooks that you need."""

    closely = False
    """Whether to invoke `called` after every received datagram, and not only once per turn."""

    def began(self, simulation: Simulation) -> None:
        """Handle the start of the simulation."""

    def started(self, process: Process) -> None:
        """Handle a new process, before the first call to its node."""

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        """Handle the events and outcomes that a call to a node produced."""

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        """Handle a datagram just before the node receives it."""

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        """Handle a processed datagram. `reason` says why it was dropped, or is `None` if it was accepted."""

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        """Handle a sent datagram. `arrivals` lists its arrival times, and is empty if it is lost."""

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        """Handle an action on a process (crash, pause, …) or on the network."""


def takers(watchers: Sequence[Watcher], name: str) -> list[Watcher]:
    """Return the watchers that override a hook, so that hot paths can skip the rest."""
    return [watcher for watcher in watchers if getattr(type(watcher), name) is not getattr(Watcher, name)]
