"""The five-process cluster under attack, and the attacker's source addresses.

Counts traffic per source and per node. The cluster runs in network namespaces if they are available, and
otherwise on loopback, without source spoofing.
"""

import random
import socket
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import trio

from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import WILDCARD_ID, Address, NodeId
from gossipgroups.protocol.keys import Key
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.header import HEADER_BYTES, unpack_header
from gossipgroups.protocol.wire.messages import Cookie, Ping
from gossipgroups.protocol.wire.seal import TAGGED_BYTES
from gossipgroups.settings.url import parse_endpoint
from sims.hostile.options import Options
from sims.hostile.packets import PacketBuilder
from sims.hostile.relay import Relay
from sims.hostile.wire import packet, raw, tcp, udp
from sims.processes.cluster import WORKER_TIMEOUT, Cluster
from sims.processes.group import NAMES
from sims.processes.namespaces import Network

ATTACKER, VICTIM = len(NAMES), len(NAMES) + 1
"""Host indices in the network."""
VICTIM_PORT = 5353
REPLY_TIMEOUT = 0.5
"""Seconds to wait for a reply."""

Refused = dict[str, Counter[str]]
"""Rejected datagrams by node and reason."""


class Source:
    """A real or spoofed source address, with its traffic counters."""

    def __init__(self, sock: socket.socket | None, address: Address, forger: socket.socket | None) -> None:
        self.address = address
        self._sock = sock
        self._forger = forger
        self.sent = self.sent_bytes = self.returned = self.returned_bytes = 0
        self.answers: list[bytes] = []
        """The most recent replies."""

    def send(self, datagram: bytes, target: Address) -> bool:
        """Send a datagram and return whether the kernel accepted it."""
        try:
            if self._forger is not None:
                self._forger.sendto(packet(self.address, target, datagram), (target.host, 0))
            elif self._sock is not None:
                self._sock.sendto(datagram, target)
        except OSError:  # the buffer is full, or the port was closed
            return False
        self.sent += 1
        self.sent_bytes += len(datagram)
        return True

    def collect(self) -> None:
        """Read and count pending replies."""
        if self._sock is None:
            return
        with suppress(OSError):
            while True:
                reply = self._sock.recv(65_535)
                self.returned += 1
                self.returned_bytes += len(reply)
                self.answers.append(reply)

    def close(self) -> None:
        """Close the source's socket, if it has one."""
        if self._sock is not None:
            self._sock.close()


class TcpClient(Source):
    """A TCP client host. `sent` counts connections and `sent_bytes` their payload."""

    def __init__(self, namespace: str | None, address: Address) -> None:
        super().__init__(None, address, None)
        self._namespace = namespace
        self._calls: list[tuple[socket.socket, bytes]] = []

    def call(self, listener: Address, payload: bytes | None) -> None:
        """Connect and queue a payload, or close immediately if the payload is `None`."""
        sock = tcp(self._namespace, self.address.host)
        sock.connect_ex(listener)
        self.sent += 1
        if payload is None:
            sock.close()
        else:
            self._calls.append((sock, payload))

    def collect(self) -> None:
        """Send queued payloads, count replies and close finished connections."""
        calls, self._calls = self._calls, []
        for sock, payload in calls:
            try:
                if payload:
                    self.sent_bytes += sock.send(payload)
                    payload = b""  # noqa: PLW2901
                reply = sock.recv(65_535)
            except BlockingIOError, InterruptedError:  # idle or still connecting
                self._calls.append((sock, payload))
                continue
            except OSError:
                reply = b""
            self.returned += bool(reply)
            self.returned_bytes += len(reply)
            sock.close()

    def close(self) -> None:
        """Close all connections."""
        for sock, _ in self._calls:
            sock.close()


class Scene:
    """The cluster and its attackers."""

    def __init__(
        self,
        options: Options,
        cluster: Cluster,
        network: Network | None,
        key: Key | None,
        path: Path | None,
        binds: Sequence[str],
        prefixes: Sequence[Sequence[str]],
        relay: Relay | None,
    ) -> None:
        self.options = options
        self.cluster = cluster
        self.network = network
        self.relay = relay
        """Records the first node's traffic when packet capture is unavailable."""
        self.key = key
        self.path = path
        self.binds = dict(zip(NAMES, binds, strict=True))
        self.prefixes = {name: prefixes[index % len(prefixes)] for index, name in enumerate(NAMES)}
        self.rng = random.Random()
        self.sent: Counter[str] = Counter()
        """Number of datagrams that each node is expected to reject."""
        self.sources: list[Source] = []
        self._forger = None if network is None else raw(network.namespaces[ATTACKER])

    def attacker(self) -> Source:
        """Open a new source address on the attacker's host."""
        host, namespace = "127.0.0.1", None
        if self.network is not None:
            host, namespace = parse_endpoint(self.network.endpoints[ATTACKER])[0], self._attacker
        sock = udp(namespace, Address(host, 0))
        return self._add(Source(sock, Address(*sock.getsockname()), None))

    def caller(self) -> TcpClient:
        """Return a TCP client on the attacker's host."""
        attacker = self.attacker()
        caller = TcpClient(None if self.network is None else self._attacker, attacker.address)
        self._add(caller)
        return caller

    def victim(self) -> Source:
        """Return a source that spoofs a bystander and counts the replies sent there."""
        assert self.network is not None
        address = Address(parse_endpoint(self.network.endpoints[VICTIM])[0], VICTIM_PORT)
        sock = udp(self.network.namespaces[VICTIM], address)
        return self._add(Source(sock, address, self._forger))

    def forged(self, address: Address) -> Source:
        """Return a source that spoofs `address` and cannot observe replies."""
        return self._add(Source(None, address, self._forger))

    def builder(self) -> PacketBuilder:
        """Return a packet builder with a new attacker identity."""
        return PacketBuilder(self.cluster.name, self.key, self.rng)

    def send(self, source: Source, datagram: bytes, name: str, *, answered: bool = False) -> None:
        """Send to a node. With `answered`, a cookie reply is allowed and no rejection is expected."""
        if source.send(datagram, self.address(name)) and not answered:
            self.sent[name] += 1

    def address(self, name: str) -> Address:
        """Return a node's bind address, even if it is down."""
        return Address(*parse_endpoint(self.binds[name]))

    async def ids(self, source: Source) -> dict[str, tuple[NodeId, bytes]]:
        """Request each node's id and a cookie, which an unencrypted cluster gives to any sender."""
        result: dict[str, tuple[NodeId, bytes]] = {}
        builder = self.builder()
        for name in NAMES if self.key is None else ():
            source.answers.clear()
            source.send(builder.write(WILDCARD_ID, [Ping(1, 2**64 - 1, 2**40)]), self.address(name))
            with trio.move_on_after(REPLY_TIMEOUT):
                while not source.answers:
                    await trio.sleep(0.01)
                    source.collect()
            for reply in source.answers:
                header = unpack_header(reply[TAGGED_BYTES - HEADER_BYTES : TAGGED_BYTES])
                with suppress(BadPacket):
                    for section in unpack_payload(reply[TAGGED_BYTES:]):
                        if isinstance(section, Cookie):
                            result[name] = header.sender, section.cookie
        return result

    async def refused(self) -> Refused:
        """Return each node's rejection counters."""
        return {
            name: Counter((await self.cluster.request(name, "keys", within=WORKER_TIMEOUT))["refused"])
            for name in self.cluster.worker_of
        }

    def close(self) -> None:
        """Close all sockets."""
        for source in self.sources:
            source.close()
        if self._forger is not None:
            self._forger.close()

    @property
    def _attacker(self) -> str:
        assert self.network is not None
        return self.network.namespaces[ATTACKER]

    def _add(self, source: Source) -> Source:
        self.sources.append(source)
        return source
