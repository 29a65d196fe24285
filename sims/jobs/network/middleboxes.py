"""Adds port forwarding and firewalls to the simulated network, and keepalives to its TCP connections."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf

from trio import current_time as now

from gossipgroups import Address, Config
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.testing import Line, SimulatedNetwork
from gossipgroups.testing.connections import SimulatedConnections
from gossipgroups.testing.process import Process, current_process
from gossipgroups.testing.sockets import Packet
from gossipgroups.transport.udp.advertise import is_loopback
from gossipgroups.transport.udp.interface import Datagrams
from sims.jobs.network.libraries import CHECKOUT, Library

# The defaults of Linux.
CONNECT_TIMEOUT = 127.0
KEEPALIVE_PROBES = 9

REJECTION_DELAY = 0.001
"""Seconds in which a firewall's answer arrives."""


class FirewalledNetwork(SimulatedNetwork):
    """A network with middleboxes between its hosts. The attributes name hosts by their own IP addresses."""

    def __init__(self, seed: int, hosts: Iterable[str], line: Line, idle_timeout: float | None) -> None:
        super().__init__(seed, hosts=hosts, line=line)
        self.idle_timeout = idle_timeout or inf
        """Seconds without a segment after which a firewall drops the rest of a connection."""
        self.closed_to_tcp: dict[str, str] = {}
        """The hosts at which the connections of other hosts are "dropped" or "refused"."""
        self.rejected: set[tuple[str, str]] = set()
        """The cuts, as (source, target), at which a firewall answers as a closed port would."""
        self.libraries: dict[object, Library] = {}
        """The code of each process. The others run the checkout."""
        self._forwarded: dict[Address, Address] = {}
        self._udp.on_send = self._reject_datagram

    def forward(self, public_host: str, private: Address) -> None:
        """Put a host behind NAT, and forward the UDP and TCP ports of this number to it."""
        public = Address(public_host, private.port)
        if self._forwarded.get(public, private) != private:
            self._udp.translation.forget_ports()  # or the open flows would still lead to the previous host
        self.translate(private.host, public_host, {private.port: private.port})
        self._forwarded[public] = private

    def destination_of(self, address: Address, source: str) -> Address:
        """Return where the traffic from a host to an address arrives."""
        if is_loopback(address.host):
            return address._replace(host=source)
        return self._forwarded.get(address, address)

    def port_of(self, process: Process | None) -> int:
        """Return the port of a process, or 0 before it has one. It binds a door only after that."""
        sockets = self._udp.sockets.values()
        return next((socket.address.port for socket in sockets if socket.owner is process), 0)

    def crash_process(self, process: Process | None) -> None:
        """Crash a process, which need not have a port yet."""
        self._kill([one for one in self._processes if one is process], silent=False)

    def reset_rejected(self) -> None:
        """Reset the open connections that cross a rejecting firewall."""
        for client in self._udp.tcp.processes.values():
            if isinstance(client, _Connections):
                client.reset_rejected()

    def call_later(self, seconds: float, address: Address, action: Callable[[], None]) -> None:
        self._udp.call_at(now() + seconds, address, action)

    def connections(self, datagrams: Datagrams, config: Config) -> SimulatedConnections:
        address = datagrams.address
        connections = self._udp.tcp.processes[address] = _Connections(self, address)
        return connections

    def _reject_datagram(self, packet: Packet) -> None:
        source = packet.source.host
        target = self.destination_of(packet.target, source).host
        if (source, target) in self.rejected and self._udp.medium.may_refuse(target, source, now()):
            socket = self._udp.sockets[packet.source]
            refusal = Packet(packet.target, packet.source, packet.datagram, refused=True)

            def deliver() -> None:
                socket.deliver(refusal)

            self.call_later(REJECTION_DELAY, packet.source, deliver)


class _Connections(SimulatedConnections):
    """The connections of one process. The base class sees only the private addresses of the listeners."""

    def __init__(self, network: FirewalledNetwork, address: Address) -> None:
        super().__init__(network._udp.tcp, address, network._udp.random_numbers("tcp", address))
        library = network.libraries.get(current_process.get(), CHECKOUT)
        self._network = network
        self._events = library.module("protocol.swim.connections").TcpEvent
        binding = library.module("transport.tcp.binding")
        self._keepalive_time = binding.KEEPALIVE_SECONDS
        self._retry_time = binding.KEEPALIVE_RETRY_SECONDS
        self._requested: Sequence[Attempt] = ()
        self._originals: dict[Attempt, Attempt] = {}
        """Each attempt as the node made it, by its translation."""
        self._used_at: dict[Attempt, float] = {}
        """When the firewall last saw a segment of each open connection."""

    def maintain(self, wanted: Sequence[Attempt]) -> None:
        if wanted is not self._requested:
            self._requested = wanted
            destination_of = partial(self._network.destination_of, source=self.address.host)
            translated = [one._replace(listener=destination_of(one.listener)) for one in wanted]
            self._originals.update(zip(translated, wanted, strict=True))
            super().maintain(translated)

    def changes(self) -> list[tuple[Attempt, TcpEvent]]:
        return [(self._originals[attempt], self._events[event.name]) for attempt, event in super().changes()]

    def reset_rejected(self) -> None:
        for attempt in sorted(self.established):
            if (self.address.host, attempt.listener.host) in self._network.rejected:
                # As in the kernel's transport, only a watch distinguishes a reset from a closure.
                super()._record(attempt, TcpEvent.FAILED if attempt.is_watch else TcpEvent.ENDED)

    def _connect(self, attempt: Attempt) -> None:
        network, source, target = self._network, self.address.host, attempt.listener.host
        policy = None if source == target else network.closed_to_tcp.get(target)
        refuse = partial(self._record, attempt, TcpEvent.REFUSED)
        if (source, target) in network.rejected:
            network.call_later(REJECTION_DELAY, self.address, refuse)
        elif policy == "dropped":
            network.call_later(CONNECT_TIMEOUT, self.address, partial(self._record, attempt, TcpEvent.FAILED))
        elif policy == "refused":
            answer = partial(self._notify, attempt, TcpEvent.REFUSED)
            fail = partial(self._record, attempt, TcpEvent.FAILED)
            self._tcp.send(self.address, attempt.listener, self._rng, answer, fail)
        else:
            super()._connect(attempt)

    def _record(self, attempt: Attempt, change: TcpEvent) -> None:
        if change is TcpEvent.OPENED:
            self._note_segment(attempt)
        if change is not TcpEvent.ENDED or not self._is_forgotten(attempt):
            super()._record(attempt, change)

    def _is_forgotten(self, attempt: Attempt) -> bool:
        idle_time = now() - self._used_at.get(attempt, inf)
        return attempt.listener.host != self.address.host and idle_time > self._network.idle_timeout

    def _note_segment(self, attempt: Attempt) -> None:
        self._used_at[attempt] = now()
        if attempt.is_watch:
            self._network.call_later(self._keepalive_time, self.address, partial(self._probe, attempt, 0))

    def _probe(self, attempt: Attempt, unanswered: int) -> None:
        """Send a keepalive. A host that no longer knows the connection answers with a reset."""
        if attempt not in self.established:
            return
        listener = self._tcp.processes.get(attempt.listener)
        if unanswered == KEEPALIVE_PROBES:
            self._record(attempt, TcpEvent.FAILED)
        elif self._is_forgotten(attempt) or not self._makes_round_trip(attempt.listener):
            retry = partial(self._probe, attempt, unanswered + 1)
            self._network.call_later(self._retry_time, self.address, retry)
        elif listener is not None and (self, attempt) in listener._accepted:
            self._note_segment(attempt)
        else:
            self._record(attempt, TcpEvent.FAILED)

    def _makes_round_trip(self, listener: Address) -> bool:
        directions = (self.address, listener), (listener, self.address)
        return all(self._tcp.arrival_time(*direction, self._rng) is not None for direction in directions)
