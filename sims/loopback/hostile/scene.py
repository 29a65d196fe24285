"""The cluster of five real processes under attack, and the addresses that send to it.

Counts what each address has sent and got back, and what each node was sent. Where network namespaces can be
made, the cluster has a network of its own. Otherwise it runs on loopback, where no source address can be
forged.
"""

from __future__ import annotations

import random
import socket
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import trio

from gossipgroups.discovery.url import parse_endpoint
from gossipgroups.errors import BadPacket
from gossipgroups.protocol.ids import ANYBODY, Address, NodeId
from gossipgroups.protocol.keys import Key
from gossipgroups.protocol.wire.codec import unpack_payload
from gossipgroups.protocol.wire.header import HEADER_BYTES, unpack_header
from gossipgroups.protocol.wire.messages import Cookie, Ping
from gossipgroups.protocol.wire.seal import TAGGED_BYTES
from sims.loopback.cluster import BOOT, Cluster
from sims.loopback.group import NAMES
from sims.loopback.hostile.packets import Pen
from sims.loopback.hostile.relay import Relay
from sims.loopback.hostile.wire import packet, raw, tcp, udp
from sims.loopback.namespaces import Network
from sims.loopback.options import Options

STRANGER, VICTIM = len(NAMES), len(NAMES) + 1
"""Places in the network."""
VICTIM_PORT = 5353
PATIENCE = 0.5
"""Seconds after which what was asked is answered, or never."""

Refused = dict[str, Counter[str]]
"""Datagrams refused by each node, by reason."""


class Source:
    """One address that sends, by its own socket or forged by another, and what came back to it."""

    def __init__(self, sock: socket.socket | None, address: Address, forger: socket.socket | None) -> None:
        self.address = address
        self._sock = sock
        self._forger = forger
        self.sent = self.sent_bytes = self.returned = self.returned_bytes = 0
        self.answers: list[bytes] = []
        """The last that came back."""

    def send(self, datagram: bytes, target: Address) -> bool:
        """Send a datagram; whether the kernel took it."""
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
        """Count what has come back."""
        if self._sock is None:
            return
        with suppress(OSError):
            while True:
                answer = self._sock.recv(65_535)
                self.returned += 1
                self.returned_bytes += len(answer)
                self.answers.append(answer)

    def close(self) -> None:
        """Close its own socket."""
        if self._sock is not None:
            self._sock.close()


class Caller(Source):
    """A host that makes TCP connections. What it sends is the connections, and the bytes on them."""

    def __init__(self, namespace: str | None, address: Address) -> None:
        super().__init__(None, address, None)
        self._namespace = namespace
        self._calls: list[tuple[socket.socket, bytes]] = []

    def call(self, listener: Address, says: bytes | None) -> None:
        """Connect, and keep the connection, unless nothing is to be said on it."""
        sock = tcp(self._namespace, self.address.host)
        sock.connect_ex(listener)
        self.sent += 1
        if says is None:
            sock.close()
        else:
            self._calls.append((sock, says))

    def collect(self) -> None:
        """Say what is to be said, count what has come back, and close what has ended."""
        calls, self._calls = self._calls, []
        for sock, says in calls:
            try:
                if says:
                    self.sent_bytes += sock.send(says)
                    says = b""  # noqa: PLW2901
                answer = sock.recv(65_535)
            except (BlockingIOError, InterruptedError):  # it stands, or is not open yet
                self._calls.append((sock, says))
                continue
            except OSError:
                answer = b""
            self.returned += bool(answer)
            self.returned_bytes += len(answer)
            sock.close()

    def close(self) -> None:
        """End all connections."""
        for sock, _ in self._calls:
            sock.close()


class Scene:
    """The cluster, and those who send at it."""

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
        """Records the traffic of the first node where there is no network to listen to."""
        self.key = key
        self.path = path
        self.binds = dict(zip(NAMES, binds, strict=True))
        self.prefixes = {name: prefixes[place % len(prefixes)] for place, name in enumerate(NAMES)}
        self.chance = random.Random()
        self.sent: Counter[str] = Counter()
        """By node: datagrams that it must have refused."""
        self.sources: list[Source] = []
        self._forger = None if network is None else raw(network.namespaces[STRANGER])

    def stranger(self) -> Source:
        """Another address of the stranger's."""
        host, namespace = "127.0.0.1", None
        if self.network is not None:
            host, namespace = parse_endpoint(self.network.endpoints[STRANGER])[0], self._stranger
        sock = udp(namespace, Address(host, 0))
        return self._add(Source(sock, Address(*sock.getsockname()), None))

    def caller(self) -> Caller:
        """The stranger's host, for TCP."""
        stranger = self.stranger()
        caller = Caller(None if self.network is None else self._stranger, stranger.address)
        self._add(caller)
        return caller

    def victim(self) -> Source:
        """The address of a bystander, in whose name the stranger sends."""
        assert self.network is not None
        address = Address(parse_endpoint(self.network.endpoints[VICTIM])[0], VICTIM_PORT)
        sock = udp(self.network.namespaces[VICTIM], address)
        return self._add(Source(sock, address, self._forger))

    def forged(self, address: Address) -> Source:
        """Somebody else's address, in whose name the stranger sends; what comes back is not seen."""
        return self._add(Source(None, address, self._forger))

    def pen(self) -> Pen:
        """What a new stranger writes with."""
        return Pen(self.cluster.name, self.key, self.chance)

    def send(self, source: Source, datagram: bytes, name: str, *, answered: bool = False) -> None:
        """Send to a node. `answered`: it may be answered by a cookie, and is not counted as refused then."""
        if source.send(datagram, self.address(name)) and not answered:
            self.sent[name] += 1

    def address(self, name: str) -> Address:
        """Where a node is, or was."""
        return Address(*parse_endpoint(self.binds[name]))

    async def ids(self, source: Source) -> dict[str, tuple[NodeId, bytes]]:
        """The id of each node and a cookie of it, as it tells anybody who asks, if there are no keys."""
        found: dict[str, tuple[NodeId, bytes]] = {}
        pen = self.pen()
        for name in NAMES if self.key is None else ():
            source.answers.clear()
            source.send(pen.write(ANYBODY, [Ping(1, 2**64 - 1, 2**40)]), self.address(name))
            with trio.move_on_after(PATIENCE):
                while not source.answers:
                    await trio.sleep(0.01)
                    source.collect()
            for answer in source.answers:
                header = unpack_header(answer[TAGGED_BYTES - HEADER_BYTES : TAGGED_BYTES])
                with suppress(BadPacket):
                    for section in unpack_payload(answer[TAGGED_BYTES:]):
                        if isinstance(section, Cookie):
                            found[name] = header.sender, section.cookie
        return found

    async def refused(self) -> Refused:
        """What each node has refused."""
        return {
            name: Counter((await self.cluster.ask(name, "keys", within=BOOT))["refused"])
            for name in self.cluster.seats
        }

    def close(self) -> None:
        """Close all sockets."""
        for source in self.sources:
            source.close()
        if self._forger is not None:
            self._forger.close()

    @property
    def _stranger(self) -> str:
        assert self.network is not None
        return self.network.namespaces[STRANGER]

    def _add(self, source: Source) -> Source:
        self.sources.append(source)
        return source
