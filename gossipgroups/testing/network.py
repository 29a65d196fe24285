"""A simulated network, on which tests run programs that use coordinators.

In the `with` block of a `SimulatedNetwork`, coordinators use it in place of the real network. They run in the
trio loop of the test, and use no sockets, threads, resolvers or files. Random numbers depend on the seed of
the network and on the address that uses them, but not on the order in which trio runs tasks.
"""

from __future__ import annotations

import errno
import ipaddress
from collections import Counter
from collections.abc import (
    Awaitable,
    Callable,
    Coroutine,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    Sequence,
)
from contextvars import ContextVar, Token
from dataclasses import dataclass
from types import TracebackType
from typing import Any, Self, TypeVar

import trio

from gossipgroups.config import Config
from gossipgroups.discovery.names import numeric_host
from gossipgroups.discovery.url import is_service, parse_endpoint
from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address, Random, check_name
from gossipgroups.protocol.keys import Entropy
from gossipgroups.testing.connections import SimulatedConnections
from gossipgroups.testing.directory import SharedDirectory
from gossipgroups.testing.medium import Line
from gossipgroups.testing.sockets import SimulatedDatagrams, SimulatedUdp
from gossipgroups.testing.virtual_loop import VirtualLoop
from gossipgroups.transport.network import Network, current_network, in_asyncio
from gossipgroups.transport.udp.advertise import AddressFinder
from gossipgroups.transport.udp.interface import Datagrams

T = TypeVar("T")
LOOPBACK = "127.0.0.1"
"""The host of code that is not started by `SimulatedNetwork.run`."""


@dataclass(eq=False, slots=True)
class Program:
    """One call of `SimulatedNetwork.run`."""

    network: SimulatedNetwork
    host: str
    scope: trio.CancelScope
    loop: VirtualLoop | None = None
    """The event loop of an asyncio program."""
    nursery: trio.Nursery | None = None
    """Runs the coordinators of an asyncio program."""


_program: ContextVar[Program | None] = ContextVar("gossipgroups.testing.program", default=None)


class SimulatedNetwork:
    """A network of hosts with adjustable conditions and faults. Used in its `with` block.

    `hosts` are names: the first has the address 10.0.0.1, the second 10.0.0.2, and so on. Other addresses can
    be used without a name. All methods accept the name or the numeric address of a host.
    """

    open_to_strangers = False

    def __init__(self, seed: int = 0, *, hosts: Iterable[str] = (), line: Line = Line()) -> None:
        if isinstance(hosts, str):
            raise InvalidValue(f"hosts must be an iterable of names, not {hosts!r}: put it in a list")
        self.seed = seed
        self._udp = SimulatedUdp(seed, _checked(line))
        self._names: dict[str, tuple[str, ...]] = {"localhost": (LOOPBACK,)}
        self._programs: list[Program] = []
        self._services: dict[str, tuple[tuple[str, int], ...]] = {}
        self._announced: dict[tuple[str, str], set[Address]] = {}
        self._token: Token[Network] | None = None
        medium = self._udp.medium
        self.egress: MutableMapping[str, Line] = HostLines(self, medium.egress)
        """For all that a host sends, in addition to `line`: `network.egress["alpha"] = Line(loss=0.8)`."""
        self.ingress: MutableMapping[str, Line] = HostLines(self, medium.ingress)
        """For all that a host receives, in addition to `line`."""
        for number, name in enumerate(hosts, 1):
            self.name(name, str(ipaddress.IPv4Address("10.0.0.0") + number))

    def __repr__(self) -> str:
        return f"SimulatedNetwork(seed={self.seed!r})"

    def __enter__(self) -> Self:
        if self._token is not None:
            raise InvalidValue(f"{self!r} was entered already: use one block, or one network for each")
        self._token = current_network.set(self)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._token is not None  # noqa: S101  (Python calls this after `__enter__` only)
        current_network.reset(self._token)
        self._token = None
        if isinstance(error, Exception):
            error.add_note(f"on {self!r}")

    # Hosts and programs.

    def name(self, name: str, *addresses: str) -> None:
        """Let a name resolve to these numeric addresses from now on. Without addresses, it does not resolve.

        Capital and small letters are the same in names, as in DNS.
        Addresses of a service, such as "_gossip._udp.example.com", have the form "host:port".
        """
        if is_service(check_name("host name", name)):
            endpoints = (parse_endpoint(address, what="address") for address in addresses)
            self._services[name.lower()] = tuple(endpoints)
            return
        if numeric_host(check_name("host name", name)) is not None:
            raise InvalidValue(f"host name {name!r} is an address: only names are given addresses")
        numeric = tuple(numeric_host(address) for address in addresses)
        if None in numeric:
            raise InvalidValue(f"addresses {', '.join(map(repr, addresses))} of {name!r} must be numeric")
        self._names[name.lower()] = tuple(filter(None, numeric))

    def translate(self, host: str, outer: str, published: Mapping[int, int] | None = None) -> None:
        """Put a host behind the address `outer`, as a router or a container's host does.

        Others get its datagrams from ports of `outer` that are drawn. They reach it there, and at the ports
        of `outer` that are `published`: `{17946: 7946}` leads to its port 7946. Hosts behind one address see
        each other as they are.
        """
        for each in self._addresses(host):
            self._udp.translation.add(each, self.address(outer), published or {})

    def move(self, host: str, address: str) -> None:
        """Give a host another address, as a new lease or the move of a virtual machine does.

        Its coordinators notice that by themselves and tell the others, except those that were bound to the
        old address: these are cut off. Names of the host lead to the new address from now on.
        """
        old, new = self.address(host), numeric_host(address)
        if new is None or (":" in new) != (":" in old):
            raise InvalidValue(f"address {address!r} must be numeric, and of the same IP version as {old}")
        taken = [each for addresses in self._names.values() for each in addresses]
        if new in taken or any(each.host == new for each in self._udp.sockets):
            raise InvalidValue(f"address {new} is in use: choose another one for host {host!r}")
        self._udp.move(old, new)
        for name, addresses in self._names.items():
            self._names[name] = tuple(new if each == old else each for each in addresses)
        for program in self._programs:
            if program.host == old:
                program.host = new

    def address(self, host: str) -> str:
        """Return the numeric address of a host. Raises `InvalidValue` if it is unknown, or has several."""
        found = self._addresses(host)
        if len(found) != 1:
            raise InvalidValue(f"host {host!r} has {len(found)} addresses: name one of them")
        return found[0]

    async def run(
        self, host: str, program: Callable[..., Awaitable[T]], *args: Any, **kwargs: Any
    ) -> T | None:
        """Run an async function on a host. Returns its result, or `None` if `crash` has ended it.

        Coordinators that the function opens have the address of the host, also if they bind to loopback or to
        all addresses. Use it as in `nursery.start_soon(network.run, "alpha", agent, …)`, or with
        `nursery.start`.
        """
        with trio.CancelScope() as scope:
            here = Program(self, self.address(host), scope)
            self._programs.append(here)
            network, before = current_network.set(self), _program.set(here)
            try:
                return await program(*args, **kwargs)
            finally:
                _program.reset(before)
                current_network.reset(network)
                self._programs.remove(here)
        return None

    async def run_asyncio(
        self, host: str, program: Callable[..., Coroutine[Any, Any, T]], *args: Any, **kwargs: Any
    ) -> T | None:
        """Run an asyncio program on a host, as `asyncio.run` does in a process. Otherwise like `run`.

        It has an event loop of its own, in virtual time. Its coordinators are entered with `async with`, and
        `pause` pauses the whole program.
        """
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                loop = VirtualLoop()
                here = Program(self, self.address(host), scope, loop, nursery)
                self._programs.append(here)
                network, before = current_network.set(self), _program.set(here)
                outside = in_asyncio.set(True)
                try:
                    return await loop.drive(program(*args, **kwargs))
                finally:
                    self._programs.remove(here)
                    with trio.CancelScope(shield=True):
                        await loop.wind_up()
                    nursery.cancel_scope.cancel()  # coordinators that nobody has stopped end with the process
                    in_asyncio.reset(outside)
                    _program.reset(before)
                    current_network.reset(network)
        return None

    # Faults.

    @property
    def line(self) -> Line:
        """Conditions between all hosts. Can be changed at any time: `network.line = Line(loss=0.1)`."""
        return self._udp.medium.line

    @line.setter
    def line(self, line: Line) -> None:
        self._udp.medium.line = _checked(line)

    @property
    def tally(self) -> Counter[str]:
        """Numbers of datagrams that were lost, cut, refused, duplicated, reordered, too large, and so on."""
        return self._udp.medium.tally

    def cut(self, one: str, other: str, *, both: bool = True) -> None:
        """Drop all datagrams from one host to another. With `both`, also those in the other direction."""
        for source in self._addresses(one):
            for target in self._addresses(other):
                self._udp.medium.cut(source, target, both=both)

    def partition(self, *sides: Iterable[str]) -> None:
        """Drop all datagrams between these sets of hosts. All other hosts form one more set."""
        if any(isinstance(side, str) for side in sides):
            raise InvalidValue(f"sides {sides!r} must be sets of hosts: put each in {{}}")
        numeric = [[address for host in side for address in self._addresses(host)] for side in sides]
        for address, count in Counter(each for side in numeric for each in set(side)).items():
            if count > 1:
                raise InvalidValue(f"host {address} is on {count} sides of the partition: name it once")
        self._udp.medium.partition(*numeric)

    def heal(self) -> None:
        """End all cuts and partitions. Conditions stay as they are."""
        self._udp.medium.mend()

    def crash(self, where: str | Address, *, silent: bool = False) -> None:
        """Crash all processes of a host, or only the one at "host:port".

        The host then reports its ports as closed. With `silent`, it does not answer at all.

        Functions that were started with `run` are cancelled. A coordinator that was opened elsewhere stops to
        run: operations that wait for it do not return, and the end of its block takes `Config.leave_timeout`.

        Raises `InvalidValue` if nothing runs there.
        """
        hosts, port = self._parse_target(where)
        sockets = [
            socket
            for address, socket in self._udp.sockets.items()
            if address.host in hosts and port in (None, address.port)
        ]
        owners = {id(socket.owner) for socket in sockets}
        programs = [
            program
            for program in self._programs
            if program.host in hosts and (port is None or id(program) in owners)
        ]
        if not sockets and all(program.scope.cancel_called for program in programs):
            raise InvalidValue(f"nothing runs at {where}: {self._describe_running()}")
        for socket in sockets:
            socket.crash(silent=silent)
        for program in programs:
            program.scope.cancel()
        if port is None:
            self._udp.paused.difference_update(hosts)
        if silent:
            self._udp.silent.update(hosts)

    def pause(self, host: str) -> None:
        """Pause the coordinators on a host, as SIGSTOP does. Datagrams and operations wait until `resume`.

        Programs that `run_asyncio` has started are paused as a whole. The other tasks of trio programs
        continue, because trio cannot pause them. A coordinator that is closed while it is paused leaves the
        cluster normally.
        """
        self._udp.paused.update(self._addresses(host))
        for loop in self._loops(host):
            loop.pause()

    def resume(self, host: str) -> None:
        """Let the paused coordinators on a host continue."""
        self._udp.paused.difference_update(self._addresses(host))
        for loop in self._loops(host):
            loop.resume()
        for address in list(self._udp.sockets):
            if address.host in self._addresses(host):
                self._udp.sockets[address].wake()

    # For coordinators: the methods of `gossipgroups.transport.network.Network`.

    async def bind(self, bind: Address, nursery: trio.Nursery) -> SimulatedDatagrams:
        """Open a socket on the host of the program that calls this."""
        await trio.lowlevel.checkpoint()
        program = _program.get()
        if program is not None and program.network is not self:
            program = None
        here, requested = LOOPBACK if program is None else program.host, ipaddress.ip_address(bind.host)
        follows_host = requested.is_unspecified or (requested.is_loopback and program is not None)
        if follows_host:
            bind = Address(here, bind.port)
        elif program is not None and bind.host != here:
            raise OSError(errno.EADDRNOTAVAIL, f"cannot bind UDP {bind} on the host at {here}")
        return self._udp.bind(bind, program, follows_host=follows_host)

    def connections(self, datagrams: Datagrams, config: Config) -> SimulatedConnections | None:
        """Return the TCP connections of a coordinator, if it is to have any."""
        address = datagrams.address
        return (
            self._udp.tcp.open(address, self._udp.random_numbers("tcp", address))
            if config.connections
            else None
        )

    def address_finder(self, datagrams: Datagrams, told: Address) -> AddressFinder:
        """Return what finds the new address of a coordinator whose host has moved."""
        return HostAddress(datagrams, told)

    async def look_up(self, name: str) -> Sequence[str]:
        """Return the addresses of a name, or none if it is unknown."""
        await trio.lowlevel.checkpoint()
        return self._names.get(name.lower(), ())

    async def look_up_service(self, service: str) -> Sequence[tuple[str, int]]:
        """Return hosts and ports of a service, or none if it is unknown."""
        await trio.lowlevel.checkpoint()
        return self._services.get(service.lower(), ())

    def directory(self, cluster: str) -> SharedDirectory:
        """Return the directory of a cluster."""
        return self.neighbours("", cluster)

    def neighbours(self, service: str, cluster: str) -> SharedDirectory:
        """Return the directory of a cluster for one service, which stands for mDNS."""
        return SharedDirectory(self._announced.setdefault((service, cluster), set()), self._udp)

    def chance(self, address: Address) -> Random:
        """Return random numbers that depend on the seed, the address, and how often it was bound."""
        return self._udp.random_numbers("node", address)

    def entropy(self, address: Address) -> Entropy:
        """Return a source of random bytes. They are not secret: they depend on the seed and the address."""
        return self._udp.random_numbers("entropy", address).randbytes

    def spawn(self, run: Callable[[], Awaitable[None]], abandon: Callable[[Exception], None]) -> None:
        """Run a coordinator beside the asyncio program that starts it."""
        program = _program.get()
        if program is None or program.nursery is None or program.network is not self:
            raise InvalidValue(
                "no asyncio program runs here: start yours with SimulatedNetwork.run_asyncio, or use "
                "open_coordinator in trio"
            )
        program.nursery.start_soon(run)

    # Hosts and ports.

    def _addresses(self, host: str) -> tuple[str, ...]:
        numeric = numeric_host(host)
        if numeric is not None:
            return (numeric,)
        if host.lower() not in self._names:
            known = ", ".join(sorted(self._names))
            raise InvalidValue(f"host {host!r} is unknown: the names are {known}; addresses need none")
        return self._names[host.lower()]

    def _loops(self, host: str) -> list[VirtualLoop]:
        """The event loops of the asyncio programs on a host."""
        hosts = self._addresses(host)
        return [program.loop for program in self._programs if program.loop and program.host in hosts]

    def _parse_target(self, where: str | Address) -> tuple[tuple[str, ...], int | None]:
        if isinstance(where, Address):
            return self._addresses(where.host), where.port
        if where.lower() in self._names or numeric_host(where) is not None:
            return self._addresses(where), None
        host, port = parse_endpoint(where, default_port=0, what="place")
        return self._addresses(host), port or None

    def _describe_running(self) -> str:
        running = ", ".join(map(str, sorted(self._udp.sockets)))
        return f"there is {running}" if running else "no coordinator runs on this network"


class HostAddress:
    """The `AddressFinder` of a simulated host."""

    def __init__(self, datagrams: Datagrams, told: Address) -> None:
        self._datagrams = datagrams
        self._told = told

    def on_datagram(self, source: Address) -> None:
        """Do nothing: the host knows its address."""

    def check(self, others: Iterable[Address], *, is_unreachable: bool, now: float) -> Address | None:
        """Return the address to tell from now on, or `None` if it stays the same."""
        if self._datagrams.address == self._told:
            return None
        self._told = self._datagrams.address
        return self._told


class HostLines(MutableMapping[str, Line]):
    """The conditions of each host. Keys are names or numeric addresses."""

    def __init__(self, network: SimulatedNetwork, lines: dict[str, Line]) -> None:
        self._network = network
        self._lines = lines

    def __setitem__(self, host: str, line: Line) -> None:
        for address in self._network._addresses(host):
            self._lines[address] = _checked(line)

    def __getitem__(self, host: str) -> Line:
        address = self._network.address(host)
        if address not in self._lines:
            raise KeyError(f"{host} has no conditions of its own")
        return self._lines[address]

    def __delitem__(self, host: str) -> None:
        addresses = [address for address in self._network._addresses(host) if address in self._lines]
        if not addresses:
            raise KeyError(f"{host} has no conditions of its own")
        for address in addresses:
            del self._lines[address]

    def __iter__(self) -> Iterator[str]:
        return iter(self._lines)

    def __len__(self) -> int:
        return len(self._lines)


def _checked(line: object) -> Line:
    if not isinstance(line, Line):
        raise InvalidValue(f"a line is set to {line!r}: give a Line, such as Line(loss=0.1)")
    return line
