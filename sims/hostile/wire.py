"""The attacker's sockets: namespaced, raw and packet capture."""

import socket
import struct
from typing import NamedTuple

from gossipgroups.protocol.ids import Address
from sims.processes.namespaces import create_in_namespace

_ETH_P_ALL = 3
_ETHERNET = 14
"""Ethernet header size. The last two bytes are the EtherType."""
_OUTGOING = 4
"""`PACKET_OUTGOING`. These frames were already captured on ingress."""
RECEIVE_BUFFER_BYTES = 8 << 20
"""Receive buffer size in bytes, large enough that no replies are dropped."""


class Recorded(NamedTuple):
    """A captured datagram with its source and destination."""

    source: Address
    target: Address
    datagram: bytes


def udp(namespace: str | None, address: Address) -> socket.socket:
    """Return a non-blocking UDP socket bound to `address`."""

    def make() -> socket.socket:
        sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        sock.bind(address)
        sock.setblocking(False)
        return sock

    return create_in_namespace(namespace, make)


def tcp(namespace: str | None, host: str) -> socket.socket:
    """Return a non-blocking TCP socket bound to `host`."""

    def make() -> socket.socket:
        sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        sock.bind((host, 0))
        sock.setblocking(False)
        return sock

    return create_in_namespace(namespace, make)


def raw(namespace: str) -> socket.socket:
    """Return a raw IPv4 socket, which allows any source address."""
    return create_in_namespace(
        namespace, lambda: socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_RAW)
    )


def listening(namespace: str) -> socket.socket:
    """Return a non-blocking socket that captures all frames in a namespace."""

    def make() -> socket.socket:
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BUFFER_BYTES)
        sock.setblocking(False)
        return sock

    return create_in_namespace(namespace, make)


def packet(source: Address, target: Address, datagram: bytes) -> bytes:
    """Build an IPv4/UDP packet without a UDP checksum. The kernel fills in the IPv4 checksum."""
    size = 8 + len(datagram)
    ports = struct.pack("!HHHH", source.port, target.port, size, 0)
    ends = socket.inet_aton(source.host) + socket.inet_aton(target.host)
    return (
        struct.pack("!BBHHHBBH", 0x45, 0, 20 + size, 0, 0, 64, socket.IPPROTO_UDP, 0)
        + ends
        + ports
        + datagram
    )


def read_captured(sock: socket.socket, ignored_interface: str) -> list[Recorded]:
    """Return the UDP datagrams captured since the last call, ignoring one interface."""
    result: list[Recorded] = []
    while True:
        try:
            frame, (interface, _, kind, *_) = sock.recvfrom(65_535)
        except BlockingIOError:
            return result
        if kind != _OUTGOING and interface.startswith("port") and interface != ignored_interface:
            recorded = _unpack(frame[_ETHERNET:]) if frame[12:_ETHERNET] == b"\x08\x00" else None
            if recorded is not None:
                result.append(recorded)


def _unpack(content: bytes) -> Recorded | None:
    """Return the UDP datagram in an IPv4 packet that is not a fragment."""
    if len(content) < 28 or content[0] != 0x45 or content[9] != socket.IPPROTO_UDP:
        return None
    if int.from_bytes(content[6:8], "big") & 0x3FFF:
        return None
    source, target, size, _ = struct.unpack("!HHHH", content[20:28])
    hosts = (socket.inet_ntoa(content[12:16]), socket.inet_ntoa(content[16:20]))
    return Recorded(Address(hosts[0], source), Address(hosts[1], target), bytes(content[28 : 20 + size]))
