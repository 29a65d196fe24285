"""The five-process cluster under attack, and the attacker's source addresses.

Counts traffic per source and per node. The cluster runs in network namespaces if they are available, and
otherwise on loopback, without source spoofing.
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
"""Host indices in the network."""
VICTIM_PORT = 5353
PATIENCE = 0.5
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
                answer = self._sock.recv(65_535)
                self.returned += 1
                self.returned_bytes += len(answer)
                self.answers.append(answer)

    def close(self) -> None:
        """Close the source's socket, if it has one."""
        if self._sock is not None:
            self._sock.close()


class Caller(Source):
    """A TCP client host. `sent` counts connections and `sent_bytes` their payload."""

    def __init__(self, namespace: str | None, address: Address) -> None:
        super().__init__(None, address, None)
        self._namespace = namespace
        self._calls: list[tuple[socket.socket, bytes]] = []

    def call(self, listener: Address, says: bytes | None) -> None:
        """Connect and queue a payload, or close immediately if the payload is `None`."""
        sock = tcp(self._namespace, self.address.host)
        sock.connect_ex(listener)
        self.sent += 1
        if says is None:
            sock.close()
        else:
            self._calls.append((sock, says))

    def collect(self) -> None:
        """Send queued payloads, count replies and close finished connections."""
        calls, self._calls = self._calls, []
        for sock, says in calls:
            try:
                if says:
                    self.sent_bytes += sock.send(says)
                    says = b""  # noqa: PLW2901
                answer = sock.recv(65_535)
            except (BlockingIOError, InterruptedError):  # idle or still connecting
                self._calls.append((sock, says))
                continue
            except OSError:
                answer = b""
            self.returned += bool(answer)
            self.returned_bytes += len(answer)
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
        self.prefixes = {name: prefixes[place % len(prefixes)] for place, name in enumerate(NAMES)}
        self.chance = random.Random()
        self.sent: Counter[str] = Counter()
        """Number of datagrams that each node is expected to reject."""
        self.sources: list[Source] = []
        self._forger = None if network is None else raw(network.namespaces[STRANGER])

    def stranger(self) -> Source:
        """Open a new source address on the attacker's host."""
        host, namespace = "127.0.0.1", None
        if self.network is not None:
            host, namespace = parse_endpoint(self.network.endpoints[STRANGER])[0], self._stranger
        sock = udp(namespace, Address(host, 0))
        return self._add(Source(sock, Address(*sock.getsockname()), None))

    def caller(self) -> Caller:
        """Return a TCP client on the attacker's host."""
        stranger = self.stranger()
        caller = Caller(None if self.network is None else self._stranger, stranger.address)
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

    def pen(self) -> Pen:
        """Return a packet builder with a new attacker identity."""
        return Pen(self.cluster.name, self.key, self.chance)

    def send(self, source: Source, datagram: bytes, name: str, *, answered: bool = False) -> None:
        """Send to a node. With `answered`, a cookie reply is allowed and no rejection is expected."""
        if source.send(datagram, self.address(name)) and not answered:
            self.sent[name] += 1

    def address(self, name: str) -> Address:
        """Return a node's bind address, even if it is down."""
        return Address(*parse_endpoint(self.binds[name]))

    async def ids(self, source: Source) -> dict[str, tuple[NodeId, bytes]]:
        """Request each node's id and a cookie, which an unencrypted cluster gives to any sender."""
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
        """Return each node's rejection counters."""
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
