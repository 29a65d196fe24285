"""Simulated TCP connections, which signal liveness and carry no data.

The hosts' kernels manage the connections, so they stay open while a process is paused. Lost segments are
retransmitted. A process uses the same port number for TCP and UDP.
"""

from collections.abc import Callable, Sequence

from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.testing.latency import Rng
from gossipgroups.testing.medium import Medium

SEGMENT_BYTES = 20
"""A TCP header without data."""
INITIAL_RTO, MAX_RTO = 0.2, 60.0
"""Retransmission timeout in seconds. It doubles on each loss, and the kernel gives up past the maximum."""

Action = Callable[[], None]


class Tcp:
    """All connections of a simulated network.

    `schedule` calls a function at a virtual time on behalf of the process at an address. `silent` is the set
    of hosts that are down and never respond.
    """

    def __init__(
        self,
        medium: Medium,
        silent: set[str],
        clock: Callable[[], float],
        schedule: Callable[[float, Address, Action], None],
    ) -> None:
        self.processes: dict[Address, SimulatedConnections] = {}
        """Listening processes, by address."""
        self.silent = silent
        self.blocked: set[str] = set()
        """Hosts whose firewall drops all TCP traffic."""
        self.refusing: set[str] = set()
        """Hosts whose firewall refuses all new connections."""
        self._proxies: dict[str, list[tuple[SimulatedConnections, Attempt]]] = {}
        """The hosts that have a proxy in front of them, and the connections that it holds."""
        self._medium = medium
        self._clock = clock
        self._schedule = schedule

    def open(self, address: Address, rng: Rng) -> SimulatedConnections:
        """Open a TCP listener for the process at this UDP address, and return its connections."""
        self.processes[address] = SimulatedConnections(self, address, rng)
        return self.processes[address]

    def move(self, old: Address, new: Address) -> None:
        """Change a process's address. Its existing connections stay open but become black holes."""
        process = self.processes.pop(old, None)
        if process is not None:
            process.address = new
            self.processes[new] = process

    def close(self, address: Address, *, silent: bool) -> None:
        """Close the connections of the process at `address`, if any."""
        if address in self.processes:
            self.processes[address].close(silent=silent)

    def start_proxy(self, host: str) -> None:
        """Accept and hold all new connections to a host, whether or not a process listens there."""
        self._proxies.setdefault(host, [])

    def end_proxy(self, host: str) -> None:
        """End a host's proxy. Connections are still redirected to it, so the host joins `refusing`."""
        self.refusing.add(host)
        for client, attempt in self._proxies.pop(host):
            client._notify(attempt, TcpEvent.ENDED)

    def reset(self) -> None:
        """Reset all connections, like a router that lost its connection tracking state."""
        for process in self.processes.values():
            process.end_accepted()

    def send(
        self, source: Address, target: Address, rng: Rng, arrived: Action, lost: Action | None = None
    ) -> None:
        """Send a segment with retransmission. Call `arrived` on delivery, or `lost` after the last retry."""
        self._transmit(source, target, rng, arrived, lost, INITIAL_RTO)

    def arrival_time(self, source: Address, target: Address, rng: Rng) -> float | None:
        """Return when a segment that is sent now arrives, or `None` if it is lost."""
        if target.host in self.silent or not self.blocked.isdisjoint((source.host, target.host)):
            return None
        arrivals = self._medium.carry(source, target, SEGMENT_BYTES, self._clock(), rng)
        return arrivals[0] if arrivals else None

    def _transmit(
        self,
        source: Address,
        target: Address,
        rng: Rng,
        arrived: Action,
        lost: Action | None,
        rto: float,
    ) -> None:
        now, arrival = self._clock(), self.arrival_time(source, target, rng)
        if arrival is not None:
            self._schedule(arrival, source, arrived)
        elif rto <= MAX_RTO:
            self._schedule(
                now + rto, source, lambda: self._transmit(source, target, rng, arrived, lost, 2 * rto)
            )
        elif lost is not None:
            lost()


class SimulatedConnections:
    """The connections of one process. See `gossipgroups.transport.tcp.interface.TcpTransport`."""

    is_marked: bool = True

    def __init__(self, tcp: Tcp, address: Address, rng: Rng) -> None:
        self.address = address
        self.port: int = address.port
        self.established: set[Attempt] = set()
        """The outgoing connections that this process considers open."""
        self.is_frozen: bool = False
        """Whether busy checks go unanswered, because the whole machine is paused."""
        self._tcp = tcp
        self._rng = rng
        self._changed: Callable[[], object] = _noop
        self._wanted: Sequence[Attempt] = ()
        self._active: set[Attempt] = set()
        """Attempts that are pending or open. Notifications about any other attempt are stale."""
        self._accepted: list[tuple[SimulatedConnections, Attempt]] = []
        """Accepted incoming connections."""
        self._checks: list[tuple[SimulatedConnections, Attempt]] = []
        """Incoming busy checks, which the process closes when it next runs."""
        self._changes: list[tuple[Attempt, TcpEvent]] = []

    def call_on_change(self, changed: Callable[[], object]) -> None:
        """Register the callback for connection state changes."""
        self._changed = changed

    def maintain(self, wanted: Sequence[Attempt]) -> None:
        """Start the new attempts in `wanted`, and close connections that are no longer listed."""
        if wanted is self._wanted:
            return
        new = [attempt for attempt in wanted if attempt not in self._wanted]
        self._wanted = wanted
        self._active = self._active.intersection(wanted).union(new)
        self.established &= self._active
        for attempt in new:
            self._connect(attempt)

    def changes(self) -> list[tuple[Attempt, TcpEvent]]:
        """Return the connection state changes since the last call."""
        while self._checks:
            client, attempt = self._checks.pop()
            client._notify(attempt, TcpEvent.ENDED)
        changes, self._changes = self._changes, []
        return changes

    def close(self, *, silent: bool = False) -> None:
        """Close all outgoing and incoming connections, without notifying peers if `silent`."""
        self._changed = _noop
        self.maintain(())
        if self._tcp.processes.get(self.address) is self:
            del self._tcp.processes[self.address]
            if not silent:
                self.end_accepted()

    def end_accepted(self) -> None:
        """Close all incoming connections."""
        accepted, self._accepted, self._checks = self._accepted + self._checks, [], []
        for client, attempt in accepted:
            client._notify(attempt, TcpEvent.ENDED)

    def _connect(self, attempt: Attempt) -> None:
        def arrived() -> None:
            is_refused = attempt.listener.host in self._tcp.refusing
            if not is_refused and attempt.listener.host in self._tcp._proxies:
                self._tcp._proxies[attempt.listener.host].append((self, attempt))
                self._notify(attempt, TcpEvent.PROXIED if attempt.is_marked else TcpEvent.OPENED, lost)
                return
            process = None if is_refused else self._tcp.processes.get(attempt.listener)
            if process is not None and attempt.is_check:
                if process.is_frozen:
                    return
                process._checks.append((self, attempt))
                process._changed()
            elif process is not None:
                process._accepted.append((self, attempt))
            self._notify(attempt, TcpEvent.REFUSED if process is None else TcpEvent.OPENED, lost)

        def lost() -> None:
            self._record(attempt, TcpEvent.FAILED)

        self._tcp.send(self.address, attempt.listener, self._rng, arrived, lost)

    def _notify(self, attempt: Attempt, change: TcpEvent, lost: Action | None = None) -> None:
        """Send a state change from the listener's host back to this process."""
        self._tcp.send(attempt.listener, self.address, self._rng, lambda: self._record(attempt, change), lost)

    def _record(self, attempt: Attempt, change: TcpEvent) -> None:
        if attempt in self._active:
            if change in (TcpEvent.OPENED, TcpEvent.PROXIED):
                self.established.add(attempt)
            else:
                self._active.remove(attempt)
                self.established.discard(attempt)
            self._changes.append((attempt, change))
            self._changed()


def _noop() -> None:
    pass
