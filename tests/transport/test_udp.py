"""Kernel UDP sockets on loopback, including closed-port reports."""

import errno
import os
import random
import select
import socket
import struct
import sys
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager
from typing import Any

import pytest
import trio
import trio.testing

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp import kernel
from gossipgroups.transport.udp.binding import open_datagrams
from gossipgroups.transport.udp.interface import MAX_BATCH, QUOTED, Datagrams
from gossipgroups.transport.udp.kernel import KernelDatagrams
from tests.support.platforms import has_ipv6

LIMIT = 10.0  # seconds that any wait may take before the test fails

large_datagrams = pytest.mark.skipif(
    sys.platform != "linux", reason="BSD limits the datagram size by default"
)
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the ICMP error queue")


LOOPBACKS = [
    pytest.param("127.0.0.1", id="v4"),
    pytest.param("::1", id="v6", marks=pytest.mark.skipif(not has_ipv6(), reason="requires IPv6")),
]


@asynccontextmanager
async def opened(*hosts: str) -> AsyncIterator[list[Datagrams]]:
    """Yield a socket bound to an ephemeral port on each host."""
    endpoints = [open_datagrams(Address(host, 0)) for host in hosts]
    try:
        with trio.fail_after(LIMIT):
            yield endpoints
    finally:
        for endpoint in endpoints:
            endpoint.close()


async def receive(endpoint: Datagrams, count: int) -> list[tuple[bytes, Address]]:
    received: list[tuple[bytes, Address]] = []
    while len(received) < count:
        await endpoint.readable()
        received += endpoint.receive()
    return received


async def refusals(endpoint: Datagrams, count: int) -> list[Address]:
    refused: list[Address] = []
    while len(refused) < count:
        await endpoint.readable()
        assert endpoint.receive() == []
        refused += [address for address, _ in endpoint.refused()]
    return refused


@pytest.fixture
def closed_port():
    """Yield a factory of addresses that refuse datagrams, reserved so that no other test can bind them."""
    with ExitStack() as stack:

        def reserve(host: str) -> Address:
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            sock = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM))
            sock.bind((host, 0))
            sock.connect(sock.getsockname())  # a connected socket matches no other sender
            return Address(*sock.getsockname()[:2])

        yield reserve


class ScriptedSocket(socket.socket):
    """A real socket that counts its calls and raises scripted errors."""

    def __init__(self) -> None:
        super().__init__(socket.AF_INET, socket.SOCK_DGRAM)
        self.bind(("127.0.0.1", 0))
        self.calls: Counter[str] = Counter()
        self.failures: dict[str, list[OSError]] = {"recvfrom": [], "sendto": []}

    def _count(self, call: str) -> None:
        self.calls[call] += 1
        if self.failures.get(call):
            raise self.failures[call].pop(0)

    def recvfrom(self, *args: Any) -> Any:
        self._count("recvfrom")
        return super().recvfrom(*args)

    def recvmsg(self, *args: Any) -> Any:
        self._count("recvmsg")
        return super().recvmsg(*args)

    def sendto(self, *args: Any) -> Any:
        self._count("sendto")
        return super().sendto(*args)


class Scripted:
    """A `KernelDatagrams` over a scripted socket, with a plain socket as its peer."""

    def __init__(self) -> None:
        self.socket = ScriptedSocket()
        self.endpoint = KernelDatagrams(self.socket)
        self.peer = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.peer.bind(("127.0.0.1", 0))
        self.peer.settimeout(LIMIT)
        self.peer_address = Address(*self.peer.getsockname())


@pytest.fixture
async def scripted() -> AsyncIterator[Scripted]:
    rig = Scripted()
    with trio.fail_after(LIMIT):
        yield rig
    rig.endpoint.close()
    rig.peer.close()


@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_datagrams_arrive_in_order_with_their_source(loopback: str) -> None:
    async with opened(loopback, loopback) as (a, b):
        assert isinstance(a, KernelDatagrams)
        assert a.address.host == loopback
        assert a.address.port != 0
        sent = [str(n).encode() for n in range(50)]
        assert all(a.send(datagram, b.address) for datagram in sent)
        assert await receive(b, 50) == [(datagram, a.address) for datagram in sent]
        assert b.receive() == []
        assert b.send(b"back", a.address)
        assert await receive(a, 1) == [(b"back", b.address)]
        assert type(b.address) is Address


@pytest.mark.skipif(not has_ipv6(), reason="requires IPv6")
async def test_ipv6_wildcard_receives_only_ipv6() -> None:
    async with opened("::", "127.0.0.1", "::1") as (wildcard, four, six):
        four.send(b"four", Address("127.0.0.1", wildcard.address.port))
        assert six.send(b"six", Address("::1", wildcard.address.port))
        assert await receive(wildcard, 1) == [(b"six", six.address)]


@pytest.mark.parametrize("size", [0, 1_400, 1_401, 2_049, 9_000, pytest.param(65_507, marks=large_datagrams)])
async def test_empty_and_oversized_datagrams_are_delivered(size: int) -> None:
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        assert a.send(b"x" * size, b.address)
        assert await receive(b, 1) == [(b"x" * size, a.address)]


async def test_receive_returns_bounded_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel, "MAX_BATCH", 8)
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        for n in range(20):
            assert a.send(bytes([n]), b.address)
        assert a.send(b"last", a.address)  # macOS delivers over loopback in order, but after `send` returns
        await receive(a, 1)
        batches: list[int] = []
        while sum(batches) < 20:
            await b.readable()
            batches.append(len(b.receive()))
        assert batches == [8, 8, 4]


@pytest.mark.parametrize(
    "address",
    [
        pytest.param(Address("::1", 9), id="other family"),
        pytest.param(Address("127.0.0.1", 0), id="port 0"),
        pytest.param(Address("198.51.100.1", 9), id="not reachable from loopback"),
    ],
)
async def test_failed_send_returns_false_and_leaves_socket_usable(address: Address) -> None:
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        assert not a.send(b"lost", address)
        assert not a.send(b"x" * 65_508, b.address)
        assert a.send(b"fine", b.address)
        assert await receive(b, 1) == [(b"fine", a.address)]
        assert a.refused() == []


@linux_only
@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_refusal_reports_closed_address(closed_port, loopback: str) -> None:
    async with opened(loopback, loopback) as (a, b):
        dead = closed_port(loopback)
        assert a.refused() == []
        assert a.send(b"ping", dead)
        await a.readable()
        assert a.receive() == []
        assert a.refused() == [(dead, b"ping")]
        assert a.refused() == []
        assert a.send(b"ping", b.address)
        await receive(b, 1)
        assert a.receive() == []
        assert a.refused() == []


@linux_only
@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_refusal_quotes_start_of_datagram(closed_port, loopback: str) -> None:
    async with opened(loopback) as (a,):
        datagram = random.Random(1).randbytes(1300)
        assert a.send(datagram, dead := closed_port(loopback))
        await a.readable()
        assert a.receive() == []
        assert a.refused() == [(dead, datagram[:QUOTED])]


@linux_only
@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_refusals_do_not_disrupt_other_traffic(closed_port, loopback: str) -> None:
    async with opened(loopback, loopback) as (a, b):
        dead = [closed_port(loopback) for _ in range(5)]
        for n in range(20):
            assert b.send(bytes([n]), a.address)
            assert a.send(b"ping", dead[n % 5])
            assert a.send(bytes([n]), b.address)
        everything = [bytes([n]) for n in range(20)]
        assert [datagram for datagram, _ in await receive(b, 20)] == everything
        assert [datagram for datagram, _ in await receive(a, 20)] == everything
        assert {address for address, _ in a.refused()} == set(dead)
        assert b.refused() == []


@linux_only
async def test_refusals_are_returned_in_bounded_batches_without_loss(
    closed_port,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(kernel, "MAX_BATCH", 2)
    async with opened("127.0.0.1") as (a,):
        dead = {closed_port("127.0.0.1") for _ in range(5)}
        for address in dead:
            assert a.send(b"ping", address)
        assert set(await refusals(a, len(dead))) == dead


@linux_only
async def test_queued_error_does_not_cause_busy_loop(closed_port, scripted: Scripted) -> None:
    dead = closed_port("127.0.0.1")
    scripted.endpoint.send(b"ping", dead)
    # Reading SO_ERROR clears the error, but its queued message keeps the socket readable.
    assert scripted.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR) == errno.ECONNREFUSED
    await scripted.endpoint.readable()
    assert scripted.endpoint.receive() == []
    assert scripted.endpoint.refused() == [(dead, b"ping")]
    assert select.select([scripted.socket], [], [], 0) == ([], [], [])


async def test_receive_makes_two_reads_and_skips_error_queue(scripted: Scripted) -> None:
    for n in range(10):
        scripted.peer.sendto(bytes([n]), scripted.endpoint.address)
        await scripted.endpoint.readable()
        assert scripted.endpoint.receive() == [(bytes([n]), scripted.peer_address)]
        assert scripted.endpoint.refused() == []
        assert scripted.endpoint.send(b"answer", scripted.peer_address)
    # A timer-driven turn with nothing to read skips the error queue too.
    assert scripted.endpoint.receive() == []
    assert scripted.endpoint.refused() == []
    assert scripted.socket.calls == {"recvfrom": 21, "sendto": 10}


@linux_only
async def test_drained_error_queue_is_not_polled_again(closed_port, scripted: Scripted) -> None:
    dead = closed_port("127.0.0.1")
    scripted.endpoint.send(b"ping", dead)
    assert await refusals(scripted.endpoint, 1) == [dead]
    reads = scripted.socket.calls["recvmsg"]
    assert scripted.endpoint.refused() == []
    assert scripted.socket.calls["recvmsg"] == reads == 2, "one read for the refusal, one for EAGAIN"


async def test_receive_continues_after_error(scripted: Scripted) -> None:
    for n in range(3):
        scripted.peer.sendto(bytes([n]), scripted.endpoint.address)
    scripted.peer.sendto(b"last", scripted.peer_address)  # once it has arrived, so have the others
    scripted.peer.recv(100)
    scripted.socket.failures["recvfrom"] = [
        ConnectionResetError(10054, "WSAECONNRESET"),
        OSError(errno.EHOSTUNREACH, "no route to host"),
    ]
    await scripted.endpoint.readable()
    assert [datagram for datagram, _ in scripted.endpoint.receive()] == [b"\0", b"\1", b"\2"]
    assert scripted.endpoint.refused() == []


async def test_receive_terminates_when_every_read_fails(scripted: Scripted) -> None:
    scripted.socket.failures["recvfrom"] = [ConnectionResetError() for _ in range(2 * MAX_BATCH)]
    assert scripted.endpoint.receive() == []
    assert scripted.socket.calls["recvfrom"] == MAX_BATCH


@pytest.mark.parametrize(
    ("failures", "sent"),
    [
        pytest.param([ConnectionRefusedError()], True, id="earlier refusal"),
        pytest.param([OSError(errno.EHOSTUNREACH, "")], True, id="earlier host unreachable"),
        pytest.param([BlockingIOError(), BlockingIOError()], False, id="buffer and reserve full"),
        pytest.param([PermissionError() for _ in range(10)], False, id="forbidden"),
    ],
)
async def test_send_retries_only_recover_from_deferred_errors(
    scripted: Scripted, failures: list[OSError], sent: bool
) -> None:
    scripted.socket.failures["sendto"] = list(failures)
    assert scripted.endpoint.send(b"once", scripted.peer_address) is sent
    assert scripted.socket.calls["sendto"] <= 3
    scripted.socket.failures["sendto"] = []
    assert scripted.endpoint.send(b"last", scripted.peer_address)
    expected = [b"once", b"last"] if sent else [b"last"]
    assert [scripted.peer.recv(100) for _ in expected] == expected


ICMP, ICMP6, LOCAL = 2, 3, 1


@linux_only
@pytest.mark.parametrize(
    ("level", "kind", "code", "origin", "is_refusal"),
    [
        (socket.IPPROTO_IP, 11, errno.ECONNREFUSED, ICMP, True),
        (socket.IPPROTO_IPV6, 25, errno.ECONNREFUSED, ICMP6, True),
        (socket.IPPROTO_IP, 11, errno.ECONNREFUSED, LOCAL, False),
        (socket.IPPROTO_IP, 11, errno.EHOSTUNREACH, ICMP, False),
        (socket.IPPROTO_IPV6, 25, errno.EMSGSIZE, ICMP6, False),
        (socket.IPPROTO_IP, 8, errno.ECONNREFUSED, ICMP, False),
        (socket.SOL_SOCKET, 11, errno.ECONNREFUSED, ICMP, False),
    ],
)
def test_only_port_unreachable_is_a_refusal(
    level: int, kind: int, code: int, origin: int, is_refusal: bool
) -> None:
    error = struct.pack("=IBBBBII", code, origin, 3, 3, 0, 0, 0)
    assert kernel._is_refusal((level, kind, error + bytes(16))) is is_refusal
    assert not kernel._is_refusal((level, kind, error[:-1]))


@pytest.mark.parametrize("size", [0, 4_096, 4 * 1024 * 1024, 1 << 40])
async def test_any_receive_buffer_size_is_accepted(size: int) -> None:
    endpoint = open_datagrams(Address("127.0.0.1", 0), receive_buffer=size)
    endpoint.close()


class BufferSocket(socket.socket):
    """Rejects an oversized receive buffer instead of clamping it, as BSD does."""

    given = 0

    def setsockopt(self, *args: Any) -> None:
        if args[:2] == (socket.SOL_SOCKET, socket.SO_RCVBUF):
            if args[2] > 100_000:
                raise OSError(errno.ENOBUFS, "no buffer space")
            self.given = args[2]
        super().setsockopt(*args)


async def test_rejected_receive_buffer_is_halved_until_accepted() -> None:
    sock = BufferSocket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind(("127.0.0.1", 0))
    endpoint = KernelDatagrams(sock, 1_000_000)
    endpoint.close()
    assert sock.given == 62_500


async def test_socket_works_without_error_queue(closed_port, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kernel, "ERROR_MESSAGES", ((0xFFFF, 1), (0xFFFF, 1)))
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        a.send(b"ping", closed_port("127.0.0.1"))
        assert a.send(b"fine", b.address)
        assert await receive(b, 1) == [(b"fine", a.address)]
        assert a.receive() == []
        assert a.refused() == []


@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_bind_error_includes_address(loopback: str) -> None:
    async with opened(loopback) as (taken,):
        with pytest.raises(OSError, match="cannot bind UDP") as caught:
            open_datagrams(taken.address)
        assert caught.value.errno == errno.EADDRINUSE
        assert str(taken.address) in str(caught.value)


async def test_bind_rejects_host_name() -> None:
    with pytest.raises(InvalidValue, match="'localhost' is not a numeric"):
        open_datagrams(Address("localhost", 0))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="requires os.fork")
@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_forked_child_releases_port() -> None:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.bind(("127.0.0.1", 0))
    address = KernelDatagrams(sock).address
    (ready, notify), (wait, release) = os.pipe(), os.pipe()
    child = os.fork()
    if child == 0:
        try:
            os.close(release)
            os.write(notify, b"!")
            os.read(wait, 1)
        finally:
            os._exit(0)
    try:
        assert os.read(ready, 1) == b"!", "the child did not start"
        assert sock.fileno() >= 0
        sock.close()
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as again:
            again.bind(address)
    finally:
        os.close(release)
        os.waitpid(child, 0)
        for fd in (ready, notify, wait):
            os.close(fd)


async def close_while_waiting(endpoint: Datagrams, other: Address) -> None:
    """Check the `close` contract, both during a wait and afterwards."""
    outcome: list[BaseException] = []

    async def wait() -> None:
        try:
            await endpoint.readable()
        except trio.ClosedResourceError as error:
            outcome.append(error)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait)
        await trio.testing.wait_all_tasks_blocked()
        with pytest.raises(trio.BusyResourceError):
            await endpoint.readable()
        endpoint.close()
    assert len(outcome) == 1
    endpoint.close()
    with pytest.raises(trio.ClosedResourceError):
        await endpoint.readable()
    assert endpoint.receive() == []
    assert endpoint.refused() == []
    assert not endpoint.send(b"late", other)
    assert endpoint.address.port != 0


@pytest.mark.parametrize("loopback", LOOPBACKS)
async def test_close_wakes_waiting_task(loopback: str) -> None:
    async with opened(loopback, loopback) as (a, b):
        await close_while_waiting(a, b.address)


async def test_cancelled_wait_can_be_retried() -> None:
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        with trio.CancelScope() as scope:
            scope.cancel()
            await a.readable()
        assert scope.cancelled_caught
        assert b.send(b"after", a.address)
        assert await receive(a, 1) == [(b"after", b.address)]
