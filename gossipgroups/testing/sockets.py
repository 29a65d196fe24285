"""The sockets of a simulated network, and the delivery of datagrams between them.

Datagrams are delivered by their time of arrival. Those that arrive at the same time are sorted by sender, and
then by the order in which they were sent. So a test with a seed repeats exactly, although trio runs tasks in
any order. As with a real kernel, the buffer of a socket is limited, and closed ports are reported.
"""

from __future__ import annotations

import errno
import os
import random
from collections import Counter, deque
from dataclasses import dataclass, replace
from heapq import heappop, heappush

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.testing.connections import Action, Tcp
from gossipgroups.testing.medium import BOOKKEEPING_BYTES, BUFFER_BYTES, REFUSAL_BYTES, Line, Medium
from gossipgroups.testing.translation import Translation
from gossipgroups.transport.udp.interface import MAX_BATCH, QUOTED

MAX_DATAGRAM = 65_507
"""Size of the largest UDP datagram over IPv4."""
TURN = 0.0005
"""Seconds that a coordinator takes for what it reads at once. What arrives meanwhile is read together, as in
real processes. Otherwise each datagram would be answered by itself."""
FIRST_DYNAMIC_PORT, LAST_PORT = 49_152, 65_535


@dataclass(frozen=True, slots=True)
class Packet:
    """A datagram in flight, or the report that a port is closed."""

    source: Address
    target: Address
    datagram: bytes
    refused: bool = False
    """Whether this reports that the port at `source` is closed. `datagram` is then what `target` has sent."""


class SimulatedDatagrams:
    """A bound socket. See `gossipgroups.transport.udp.interface.Datagrams` for its methods."""

    def __init__(
        self,
        udp: SimulatedUdp,
        address: Address,
        random_numbers: random.Random,
        owner: object = None,
        *,
        follows_host: bool = False,
    ) -> None:
        self.address = address
        self.follows_host = follows_host
        """Whether the address changes with that of the host, as if the socket was bound to all addresses."""
        self.owner = owner
        """The program that has opened the socket, which is cancelled when the process crashes."""
        self._udp = udp
        self._random_numbers = random_numbers
        self._received: deque[tuple[bytes, Address]] = deque()
        self._waiting_bytes = 0
        self._refused: list[tuple[Address, bytes]] = []
        self._readers = trio.lowlevel.ParkingLot()
        self._is_closed = False
        self._has_crashed = False
        self.busy_until: float = 0.0
        """When the coordinator has done with what it has read last."""

    @property
    def crashed(self) -> bool:
        """Whether the program that has opened this has crashed with it."""
        return self._has_crashed and self.owner is not None

    @property
    def stalled(self) -> bool:
        """Whether the host is paused, or the process has crashed."""
        return self._has_crashed or self.address.host in self._udp.paused

    @property
    def has_waiting(self) -> bool:
        """Whether something has arrived that was not read."""
        return bool(self._received or self._refused)

    def receive(self) -> list[tuple[bytes, Address]]:
        """Return the waiting datagrams, oldest first, at most `MAX_BATCH`."""
        count = 0 if self._is_closed else min(len(self._received), MAX_BATCH)
        batch = [self._received.popleft() for _ in range(count)]
        self._waiting_bytes -= sum(len(datagram) + BOOKKEEPING_BYTES for datagram, _ in batch)
        return batch

    def send(self, datagram: bytes, address: Address) -> bool:
        """Send a datagram. Returns whether that was possible."""
        if (
            self._has_crashed
            or len(datagram) > MAX_DATAGRAM
            or self._udp.sockets.get(self.address) is not self
        ):
            return False  # also if the host has another address now
        if (":" in address.host) != (":" in self.address.host):
            return False
        self._udp.send(Packet(self.address, address, datagram), len(datagram), self._random_numbers)
        return True

    def refused(self) -> list[tuple[Address, bytes]]:
        """Return the closed ports that were reported since the last call, and the start of each datagram."""
        refused, self._refused = self._refused, []
        return refused

    async def readable(self) -> None:
        """Wait until something has arrived and the host is not paused."""
        await trio.lowlevel.checkpoint()
        if self._readers:
            raise trio.BusyResourceError("another task waits for datagrams already")
        if not self._is_closed and (self.stalled or not self.has_waiting):
            await self._readers.park()
        if self._is_closed:
            raise trio.ClosedResourceError("the socket was closed")

    def close(self) -> None:
        """Close the socket and free its address."""
        self._is_closed = True
        self._udp.release(self)
        self.wake()

    # For `SimulatedUdp` and `SimulatedNetwork`.

    def deliver(self, packet: Packet) -> bool:
        """Add a packet to the buffer. Returns whether there was room."""
        if packet.refused:
            if len(self._refused) < MAX_BATCH:
                self._refused.append((packet.source, packet.datagram[:QUOTED]))
        else:
            size = len(packet.datagram) + BOOKKEEPING_BYTES
            if self._waiting_bytes + size > BUFFER_BYTES:
                return False
            self._waiting_bytes += size
            self._received.append((packet.datagram, packet.source))
        if not self.stalled:
            self._udp.wake(self)
        return True

    def wake(self) -> None:
        """Let the task that waits in `readable` check again."""
        self._readers.unpark_all()

    def crash(self, *, silent: bool) -> None:
        """Stop the coordinator of this socket without a message to others, and free the address.

        Its connections end. With `silent`, nobody is told that.
        """
        self._has_crashed = True
        self._udp.release(self)
        self._udp.tcp.close(self.address, silent=silent)


class SimulatedUdp:
    """All sockets of a network, and the packets between them. Its task runs as long as there are any."""

    def __init__(self, seed: int, line: Line) -> None:
        self._seed = seed
        self._refusal_numbers = self._random_numbers("refusals")
        self.medium: Medium = Medium(self._random_numbers("medium"), line)
        self.sockets: dict[Address, SimulatedDatagrams] = {}
        self.translation: Translation = Translation()
        self.paused: set[str] = set()
        self.silent: set[str] = set()
        """Hosts that are gone, and so do not report closed ports."""
        self.tcp: Tcp = Tcp(self.medium, self.silent, trio.current_time, self._call_at)
        self._bound: Counter[Address] = Counter()
        self._ports_tried: Counter[str] = Counter()
        self._sent: Counter[Address] = Counter()
        self._in_flight: list[tuple[float, Address, int, Packet, Address]] = []
        """The time of arrival, the sender, its number, the packet, and where it arrives."""
        self._calls: list[tuple[float, Address, int, Action]] = []
        """The time, the process that it is about, a number, and what to call."""
        self._waking: dict[SimulatedDatagrams, None] = {}
        """Sockets whose coordinators are busy, and have something to read. They are done in this order."""
        self._sleep = trio.CancelScope()
        self._token: trio.lowlevel.TrioToken | None = None

    def bind(
        self, address: Address, owner: object = None, *, follows_host: bool = False
    ) -> SimulatedDatagrams:
        """Open a socket. Port 0 takes the next free port. Raises `OSError` if the port is already in use."""
        token = trio.lowlevel.current_trio_token()
        if self._token not in (None, token):
            raise InvalidValue("this simulated network is in use in another trio run: make one for each")
        if not address.port:
            address = self._next_free(address.host)
        if address in self.sockets:
            raise OSError(errno.EADDRINUSE, f"cannot bind UDP {address}: {os.strerror(errno.EADDRINUSE)}")
        self._bound[address] += 1
        self.silent.discard(address.host)
        numbers = self.random_numbers("line", address)
        socket = SimulatedDatagrams(self, address, numbers, owner, follows_host=follows_host)
        self.sockets[address] = socket
        if self._token is None:
            self._token = token
            trio.lowlevel.spawn_system_task(self._run)
        return socket

    def random_numbers(self, what: str, address: Address) -> random.Random:
        """Return random numbers for the socket that was bound last at an address.

        They depend on the address and not on the time of the call, because trio may start tasks in any order.
        """
        return self._random_numbers(f"{what} {address} {self._bound[address]}")

    def _random_numbers(self, what: str) -> random.Random:
        return random.Random(f"{self._seed} {what}")

    def wake(self, socket: SimulatedDatagrams) -> None:
        """Let a coordinator read, at once or when it has done with what it has read before."""
        now = trio.current_time()
        if now >= socket.busy_until:
            socket.busy_until = now + TURN
            socket.wake()
        elif socket not in self._waking:
            self._waking[socket] = None
            self._sleep.deadline = min(self._sleep.deadline, socket.busy_until)

    def release(self, socket: SimulatedDatagrams) -> None:
        """Free the address of a socket."""
        if self.sockets.get(socket.address) is socket:
            del self.sockets[socket.address]
            self._sleep.cancel()  # the task ends if this was the last socket

    def move(self, host: str, new_host: str) -> None:
        """Give a host another address. Sockets that are bound to the old one are cut off."""
        for address in [each for each in self.sockets if each.host == host]:
            socket = self.sockets.pop(address)
            if socket.follows_host:
                socket.address = Address(new_host, address.port)
                self.sockets[socket.address] = socket
                self.tcp.move(address, socket.address)
                socket.wake()
            else:
                self.tcp.close(address, silent=True)
        self.medium.rename(host, new_host)
        self.translation.rename(host, new_host)
        if host in self.paused:
            self.paused.remove(host)
            self.paused.add(new_host)
        self.silent.add(host)
        self.silent.discard(new_host)

    def send(self, packet: Packet, size: int, random_numbers: random.Random) -> None:
        """Send a packet now. The medium decides whether and when it arrives."""
        self._schedule(packet, size, trio.current_time(), random_numbers)

    def _schedule(self, packet: Packet, size: int, now: float, random_numbers: random.Random) -> None:
        self._sent[packet.source] += 1
        number = self._sent[packet.source]
        sender = packet.source
        if self.translation:
            if not packet.refused:  # the report comes from where the datagram went
                packet = replace(packet, source=self.translation.source(sender, packet.target, now))
            destination = self.translation.destination(packet.source, packet.target, now)
            if destination is None:
                self.medium.tally["no way"] += 1
                return
        else:
            destination = packet.target
        for at in self.medium.carry(sender, destination, size, now, random_numbers):
            heappush(self._in_flight, (at, sender, number, packet, destination))
            self._sleep.deadline = min(self._sleep.deadline, at)

    def _call_at(self, time: float, address: Address, action: Action) -> None:
        self._sent[address] += 1
        heappush(self._calls, (time, address, self._sent[address], action))
        self._sleep.deadline = min(self._sleep.deadline, time)

    async def _run(self) -> None:
        try:
            while self.sockets or self._in_flight:
                due = self._in_flight[0][0] if self._in_flight else float("inf")
                if self._calls:
                    due = min(due, self._calls[0][0])
                if self._waking:
                    due = min(due, next(iter(self._waking)).busy_until)
                with trio.CancelScope(deadline=due) as self._sleep:
                    await trio.sleep_forever()
                self._deliver(trio.current_time())
                while self._calls and self._calls[0][0] <= trio.current_time():
                    heappop(self._calls)[3]()
                self._wake_idle(trio.current_time())
        finally:
            # If the trio run was cancelled, the next one must start with an empty network.
            self.sockets.clear()
            self._in_flight.clear()
            self._calls.clear()
            self._waking.clear()
            self._token = None

    def _wake_idle(self, now: float) -> None:
        while self._waking and (socket := next(iter(self._waking))).busy_until <= now:
            del self._waking[socket]
            if socket.has_waiting and not socket.stalled:
                socket.busy_until = now + TURN
                socket.wake()

    def _deliver(self, now: float) -> None:
        in_flight = self._in_flight
        while in_flight and in_flight[0][0] <= now:
            at, _, _, packet, destination = heappop(in_flight)
            socket = self.sockets.get(destination)
            if socket is not None:
                if not socket.deliver(packet):
                    self.medium.tally["overflow"] += 1
            elif (
                not packet.refused
                and destination.host not in self.silent
                and self.medium.may_refuse(destination.host, packet.source.host, at)
            ):
                self.medium.tally["refused"] += 1
                refusal = Packet(packet.target, packet.source, packet.datagram, refused=True)
                self._schedule(refusal, REFUSAL_BYTES, at, self._refusal_numbers)

    def _next_free(self, host: str) -> Address:
        count = LAST_PORT - FIRST_DYNAMIC_PORT + 1
        for _ in range(count):
            address = Address(host, FIRST_DYNAMIC_PORT + self._ports_tried[host] % count)
            self._ports_tried[host] += 1
            if address not in self.sockets:
                return address
        raise OSError(errno.EADDRINUSE, f"cannot bind UDP {host}:0: no port is free")
