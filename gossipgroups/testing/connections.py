"""TCP connections between simulated processes, on which nothing is ever sent.

The kernels of the hosts make and end them, so they stand while a process is paused. What gets lost on the way
is sent again. A process listens at the TCP port that has the number of its UDP port.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, Change
from gossipgroups.testing.latency import Chance
from gossipgroups.testing.medium import NOWHERE, Medium

SEGMENT_BYTES = 20
"""A TCP header without data."""
FIRST_RETRY, LAST_RETRY = 0.2, 60.0
"""Seconds after which a lost segment is sent again. They double up to the last. Then the kernel gives up."""

Action = Callable[[], None]


class Tcp:
    """All connections of a simulated network.

    `schedule` calls a function at a virtual time, for the process with an address. `silent` has the hosts
    that are gone, and so answer nothing.
    """

    def __init__(
        self,
        medium: Medium,
        silent: set[str],
        clock: Callable[[], float],
        schedule: Callable[[float, Address, Action], None],
    ) -> None:
        self.processes: dict[Address, SimulatedConnections] = {}
        """The processes that listen, by address."""
        self.silent = silent
        self.blocked: set[str] = set()
        """Hosts whose firewall lets no TCP pass."""
        self.refusing: set[str] = set()
        """Hosts whose firewall refuses all new connections."""
        self._medium = medium
        self._clock = clock
        self._schedule = schedule

    def open(self, address: Address, chance: Chance) -> SimulatedConnections:
        """Let the process with this UDP address listen, and connect to others."""
        self.processes[address] = SimulatedConnections(self, address, chance)
        return self.processes[address]

    def move(self, old: Address, new: Address) -> None:
        """Give a process another address. Its connections stand, but nothing passes on them any more."""
        process = self.processes.pop(old, None)
        if process is not None:
            process.address = new
            self.processes[new] = process

    def close(self, address: Address, *, silent: bool) -> None:
        """End the connections of the process at this address, if there is one."""
        if address in self.processes:
            self.processes[address].close(silent=silent)

    def reset(self) -> None:
        """End all connections, as a router does that has forgotten them."""
        for process in self.processes.values():
            process.end_accepted()

    def send(
        self, source: Address, target: Address, chance: Chance, arrived: Action, lost: Action | None = None
    ) -> None:
        """Send a segment, again if it was lost. Calls `arrived`, or at last `lost`."""
        self._try(source, target, chance, arrived, lost, FIRST_RETRY)

    def _try(
        self,
        source: Address,
        target: Address,
        chance: Chance,
        arrived: Action,
        lost: Action | None,
        wait: float,
    ) -> None:
        now, arrivals = self._clock(), NOWHERE
        if target.host not in self.silent and self.blocked.isdisjoint((source.host, target.host)):
            arrivals = self._medium.carry(source, target, SEGMENT_BYTES, now, chance)
        if arrivals:
            self._schedule(arrivals[0], source, arrived)
        elif wait <= LAST_RETRY:
            self._schedule(
                now + wait, source, lambda: self._try(source, target, chance, arrived, lost, 2 * wait)
            )
        elif lost is not None:
            lost()


class SimulatedConnections:
    """The connections of one process. See `gossipgroups.transport.tcp.interface.Connections`."""

    def __init__(self, tcp: Tcp, address: Address, chance: Chance) -> None:
        self.address = address
        self.port: int = address.port
        self.established: set[Attempt] = set()
        """The outgoing connections that this process considers open."""
        self._tcp = tcp
        self._chance = chance
        self._changed: Callable[[], object] = _nothing
        self._wanted: Sequence[Attempt] = ()
        self._held: set[Attempt] = set()
        """The attempts that have not ended. What is said of others comes too late."""
        self._accepted: list[tuple[SimulatedConnections, Attempt]] = []
        """The attempts of others that this process has accepted."""
        self._changes: list[tuple[Attempt, Change]] = []

    def use(self, changed: Callable[[], object]) -> None:
        """Begin."""
        self._changed = changed

    def hold(self, wanted: Sequence[Attempt]) -> None:
        """Begin the attempts that are new, and end all other connections."""
        if wanted is self._wanted:
            return
        new = [each for each in wanted if each not in self._wanted]
        self._wanted = wanted
        self._held = self._held.intersection(wanted).union(new)
        self.established &= self._held
        for attempt in new:
            self._connect(attempt)

    def changes(self) -> list[tuple[Attempt, Change]]:
        """Return what has become of the connections since the last call."""
        changes, self._changes = self._changes, []
        return changes

    def close(self, *, silent: bool = False) -> None:
        """End all connections, also those of others to this process. With `silent`, nobody is told."""
        self._changed = _nothing
        self.hold(())
        if self._tcp.processes.get(self.address) is self:
            del self._tcp.processes[self.address]
            if not silent:
                self.end_accepted()

    def end_accepted(self) -> None:
        """End the connections of others to this process."""
        accepted, self._accepted = self._accepted, []
        for caller, attempt in accepted:
            caller._tell(attempt, Change.ENDED)

    def _connect(self, attempt: Attempt) -> None:
        def arrived() -> None:
            is_refused = attempt.listener.host in self._tcp.refusing
            process = None if is_refused else self._tcp.processes.get(attempt.listener)
            if process is not None:
                process._accepted.append((self, attempt))
            self._tell(attempt, Change.REFUSED if process is None else Change.OPENED, lost)

        def lost() -> None:
            self._note(attempt, Change.FAILED)

        self._tcp.send(self.address, attempt.listener, self._chance, arrived, lost)

    def _tell(self, attempt: Attempt, change: Change, lost: Action | None = None) -> None:
        """Let a listener, or the kernel of its host, tell this process of a change."""
        self._tcp.send(
            attempt.listener, self.address, self._chance, lambda: self._note(attempt, change), lost
        )

    def _note(self, attempt: Attempt, change: Change) -> None:
        if attempt in self._held:
            if change is Change.OPENED:
                self.established.add(attempt)
            else:
                self._held.remove(attempt)
                self.established.discard(attempt)
            self._changes.append((attempt, change))
            self._changed()


def _nothing() -> None:
    """Stands in for `changed` before `use`, and after `close`."""
