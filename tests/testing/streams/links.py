"""Two hosts and a link that can fail, either in network namespaces or simulated.

One trio task can use the sockets of both hosts, so that a test reads as a single script.
"""

import socket
import struct
import subprocess
from contextlib import ExitStack, asynccontextmanager

import trio

from gossipgroups.testing import SimulatedNetwork
from sims.processes.namespaces import create_in_namespace

ADDRESSES = {"client": "10.0.0.1", "server": "10.0.0.2"}
SERVER = (ADDRESSES["server"], 80)
NUMBERS = {"TCP_NOTSENT_LOWAT": 25}
"""Of the options whose names some builds of Python lack."""


def set_options(sock, **options):
    for name, value in options.items():
        level = socket.SOL_SOCKET if name.startswith("SO_") else socket.IPPROTO_TCP
        sock.setsockopt(level, NUMBERS.get(name) or getattr(socket, name), value)


def abort(sock):
    set_options(sock, SO_LINGER=struct.pack("ii", 1, 0))
    sock.close()


class Link:
    async def listen(self, **options):
        listener = await self.socket("server")
        set_options(listener, SO_REUSEADDR=1, **options)
        await listener.bind(SERVER)
        listener.listen()
        return listener

    async def pair(self, listening=None, **options):
        """Return a client with these options, and its peer, whose listener had the options `listening`."""
        with await self.listen(**listening or {}) as listener:
            client = await self.socket("client")
            set_options(client, **options)
            await client.connect(SERVER)
            server, _ = await listener.accept()
        return client, self.sockets.enter_context(server)

    def partition(self):
        for host in ADDRESSES:
            self.cut(to=host)


class RealLink(Link):
    """A veth pair that carries single packets, as Ethernet does."""

    def __init__(self, lab):
        self.sockets = ExitStack()
        self._hosts = {name: lab.host() for name in ADDRESSES}
        lab.cable(self._hosts["client"], "eth0", self._hosts["server"], "eth0")
        for name, host in self._hosts.items():
            host.add_address("eth0", f"{ADDRESSES[name]}/24")
            host.ip("link set eth0 gso_max_segs 1")
            host.nft("table ip faults { chain input { type filter hook input priority 0; }; }")

    def throttle(self):
        """Leave a reader time to wake up between packets."""
        shape = "tc qdisc add dev eth0 root tbf rate 1mbit burst 1600 limit 300000"
        subprocess.run([*self._hosts["server"].within, *shape.split()], check=True)

    async def socket(self, host):
        created = create_in_namespace(self._hosts[host].name, socket.socket)
        return self.sockets.enter_context(trio.socket.from_stdlib_socket(created))

    def cut(self, to):
        self._hosts[to].nft("add rule ip faults input ip protocol tcp drop")

    def heal(self):
        for host in self._hosts.values():
            host.nft("flush chain ip faults input")

    async def reboot(self, server):
        self.partition()
        abort(server)
        await trio.sleep(0.1)  # until the reset has been dropped
        self.heal()


class SimulatedLink(Link):
    def __init__(self, network, nursery):
        self.sockets = ExitStack()
        self.network, self._nursery = network, nursery
        self.heal = network.heal

    def throttle(self):
        """Do nothing, because large writes are always split."""

    async def socket(self, host):
        async def hold(task_status):
            task_status.started(trio.socket.socket())
            await trio.sleep_forever()

        return await self._nursery.start(self.network.run, host, hold)

    def cut(self, to):
        (other,) = ADDRESSES.keys() - {to}
        self.network.cut(other, to, both=False)

    async def reboot(self, server):
        self.network.crash("server", silent=True)
        await trio.sleep(0.1)
        await self.socket("server")


@asynccontextmanager
async def simulated_link(seed=0):
    with SimulatedNetwork(seed, hosts=ADDRESSES, sockets=True) as network:
        async with trio.open_nursery() as nursery:
            yield SimulatedLink(network, nursery)
            nursery.cancel_scope.cancel()


async def fill(sock, patience=0.5):
    """Write until the socket blocks, and return the number of bytes."""
    total = 0
    while True:
        with trio.move_on_after(patience) as waiting:
            total += await sock.send(bytes(10_000))
        if waiting.cancelled_caught:
            return total


async def read_to_end(sock):
    data = bytearray()
    while part := await sock.recv(1 << 20):
        data += part
    return data


async def is_silent(sock, seconds):
    """Return whether a read yields neither data, nor the end of the stream, nor an error."""
    with trio.move_on_after(seconds) as waiting:
        await sock.recv(1)
    return waiting.cancelled_caught
