"""Adds hosts whose addresses change, vanish or come late, and whose resolvers fail.

The simulated network gives each host exactly one address. A host without any therefore has a loopback address
of its own, from which nothing else is in reach. As in a kernel, datagrams to any loopback address stay on the
sender's host, also once that has an address again.
"""

import socket
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count, product

import trio

from gossipgroups import Address
from gossipgroups.testing import Line
from gossipgroups.testing.node_network import HostAddress
from gossipgroups.testing.process import Process, current_process
from gossipgroups.testing.sockets import Packet, SimulatedDatagrams
from gossipgroups.transport.udp.advertise import AddressFinder, is_loopback
from gossipgroups.transport.udp.interface import Datagrams
from sims.jobs.network.links import Cuts
from sims.jobs.network.middleboxes import FirewalledNetwork
from sims.jobs.network.resolvers import MULTICAST, Resolvers


class HostNetwork(FirewalledNetwork):
    """A network whose faults name hosts, and follow them to their new addresses."""

    def __init__(
        self, seed: int, hosts: str, line: Line, idle_timeout: float | None, resolvers: Resolvers
    ) -> None:
        super().__init__(seed, list(hosts), line, idle_timeout)
        self.leases = {host: self.address(host) for host in hosts}
        """The address of each host, or the last one that it had."""
        self.unplugged: set[str] = set()
        self.records: dict[str, str] = {host: host for host in hosts}
        """The hosts for which a name stands. The resolvers' errors apply only to these names."""
        self._resolvers = resolvers
        self._new_addresses = (f"10.0.1.{number}" for number in count(1))
        self._former_addresses: list[str] = []
        self._cuts: Cuts = frozenset()
        self._rejecting: Cuts = frozenset()
        self._tcp_policies: dict[str, str] = {}

    # Faults.

    def close_to_tcp(self, policies: dict[str, str]) -> None:
        self._tcp_policies = policies
        self._follow_addresses()

    def set_cuts(self, cuts: Cuts, rejecting: Cuts) -> None:
        self._cuts, self._rejecting = cuts, rejecting
        self._follow_addresses()

    def switch_off(self, host: str) -> None:
        """Silence a host without processes, until one starts there."""
        self._switch_off(host)

    def unplug(self, host: str) -> None:
        """Take a host's address away."""
        self.unplugged.add(host)
        self._move_host(host, f"127.0.1.{list(self.leases).index(host) + 1}")

    def plug(self, host: str, *, is_new_address: bool) -> None:
        """Give a host its last address, or one that no host has had."""
        self.unplugged.discard(host)
        if is_new_address:
            self._former_addresses.append(self.leases[host])
            self.leases[host] = next(self._new_addresses)
        self._move_host(host, self.leases[host])

    def _move_host(self, host: str, address: str) -> None:
        if (old := self.address(host)) != address:
            is_off = old in self._udp.silent
            self.move(host, address)
            if is_off:
                self.switch_off(host)
        self._follow_addresses()

    def _follow_addresses(self) -> None:
        leases = self.leases
        self.heal()
        for cut in sorted(self._cuts):
            self.cut(leases[cut[0]], leases[cut[1]], both=False)
        # Open connections would otherwise still report an exit, even to a process on the same host.
        loopbacks = [self.address(host) for host in self.unplugged]
        lost = [*self._former_addresses, *(leases[host] for host in self.unplugged)]
        for one, other in (
            *product(loopbacks, leases.values()),
            *product(lost, [*leases.values(), *loopbacks]),
        ):
            self.cut(one, other)
        plugged = (cut for cut in self._rejecting if self.unplugged.isdisjoint(cut))
        self.rejected = {(leases[cut[0]], leases[cut[1]]) for cut in plugged}
        self.closed_to_tcp = {leases[host]: policy for host, policy in self._tcp_policies.items()}

    # What a process sees.

    async def look_up(self, name: str) -> Sequence[str]:
        process = current_process.get()
        if process is None or name not in self.records:
            return await super().look_up(name)
        await trio.lowlevel.checkpoint()
        asker, hosts = self._host_of(process), self.records[name]
        if name == asker:  # every host resolves its own name unaided
            return [self.address(asker)]
        error = self._resolvers.error(asker, hosts[0])
        if error == "timeout":
            await trio.sleep_forever()
        if error == "temporary":
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        if error == "unknown" or (error == MULTICAST and not self._answers(hosts[0], asker)):
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [self.leases[host] for host in hosts]

    async def bind(self, bind: Address) -> SimulatedDatagrams:
        datagrams = await super().bind(bind)
        datagrams.send = partial(self._send, datagrams, datagrams.send)  # type: ignore[method-assign]
        return datagrams

    def open_datagrams(self, bind: Address) -> SimulatedDatagrams:
        """Open a socket on the calling process's host, as a command does for its queries."""
        return self._udp.bind(bind._replace(host=self._host_for(bind)), current_process.get())

    def address_finder(self, datagrams: Datagrams, advertised: Address) -> AddressFinder:
        return _RoutableAddress(datagrams, advertised)

    def _host_of(self, process: Process) -> str:
        return next(host for host in self.leases if self.address(host) == process.host)

    def _answers(self, host: str, asker: str) -> bool:
        one, other, passes = self.address(host), self.address(asker), self._udp.medium.passes
        is_linked = passes(one, other) and passes(other, one) and self.unplugged.isdisjoint([host, asker])
        return is_linked and one not in self._udp.silent

    def _send(
        self,
        sender: SimulatedDatagrams,
        send: Callable[[bytes, Address], bool],
        datagram: bytes,
        address: Address,
    ) -> bool:
        """Like a kernel without a route, refuse even the datagrams to the host's own last address."""
        if not is_loopback(address.host):
            return not is_loopback(sender.address.host) and send(datagram, address)
        if self._udp.sockets.get(sender.address) is not sender:
            return False
        target = sender.address._replace(port=address.port)
        if target in self._udp.sockets:
            packet = Packet(address._replace(port=sender.address.port), target, datagram)
        else:
            packet = Packet(address, sender.address, datagram, refused=True)
        self._udp.send(packet, len(datagram), self._udp.host_rng(target.host))
        return True


class _RoutableAddress(HostAddress):
    """As on a real host, a node keeps the address that it advertises until it has a route to its peers."""

    def check(self, others: Iterable[Address], *, is_unreachable: bool, now: float) -> Address | None:
        if is_loopback(self._datagrams.address.host):
            return None
        return super().check(others, is_unreachable=is_unreachable, now=now)
