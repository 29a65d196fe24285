"""Kernel UDP sockets on loopback, including closed-port reports."""

from __future__ import annotations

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
from trio.testing import MockClock
from trio.testing._fake_net import FakeNet, UDPPacket

from gossipgroups.errors import InvalidValue
from gossipgroups.protocol.ids import Address
from gossipgroups.transport.udp import kernel
from gossipgroups.transport.udp.binding import open_datagrams
from gossipgroups.transport.udp.interface import MAX_BATCH, QUOTED, Datagrams
from gossipgroups.transport.udp.kernel import KernelDatagrams
from gossipgroups.transport.udp.trio_datagrams import TrioDatagrams

LIMIT = 10.0  # seconds that any wait may take before the test fails

large_datagrams = pytest.mark.skipif(
    sys.platform != "linux", reason="BSD limits the datagram size by default"
)
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the ICMP error queue")


def has_ipv6() -> bool:
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            sock.bind(("::1", 0))
    except OSError:
        return False
    return True


LOOPBACKS = [
    pytest.param("127.0.0.1", id="v4"),
    pytest.param("::1", id="v6", marks=pytest.mark.skipif(not has_ipv6(), reason="requires IPv6")),
]


@asynccontextmanager
async def opened(*hosts: str) -> AsyncIterator[list[Datagrams]]:
    """Yield a socket bound to an ephemeral port on each host."""
    async with trio.open_nursery() as nursery:
        endpoints = [await open_datagrams(Address(host, 0), nursery) for host in hosts]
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


@pytest.fixture
async def net() -> FakeNet:
    net = FakeNet()
    net.enable()
    return net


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
    async with trio.open_nursery() as nursery:
        endpoint = await open_datagrams(Address("127.0.0.1", 0), nursery, receive_buffer=size)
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
    async with opened(loopback) as (taken,), trio.open_nursery() as nursery:
        with pytest.raises(OSError, match="cannot bind UDP") as caught:
            await open_datagrams(taken.address, nursery)
        assert caught.value.errno == errno.EADDRINUSE
        assert str(taken.address) in str(caught.value)


async def test_bind_rejects_host_name() -> None:
    async with trio.open_nursery() as nursery:
        with pytest.raises(InvalidValue, match="'localhost' is not a numeric"):
            await open_datagrams(Address("localhost", 0), nursery)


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


async def test_close_wakes_who_waits_on_the_fake_network(net: FakeNet) -> None:
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        await close_while_waiting(a, b.address)


@pytest.mark.parametrize("fake", [False, True])
async def test_cancelled_wait_can_be_retried(fake: bool) -> None:
    if fake:
        FakeNet().enable()
    async with opened("127.0.0.1", "127.0.0.1") as (a, b):
        with trio.CancelScope() as scope:
            scope.cancel()
            await a.readable()
        assert scope.cancelled_caught
        assert b.send(b"after", a.address)
        assert await receive(a, 1) == [(b"after", b.address)]


@pytest.mark.parametrize("host", ["127.0.0.1", "::1", "10.1.2.3"])
async def test_the_fake_network_keeps_order(net: FakeNet, host: str) -> None:
    async with opened(host, host) as (a, b):
        assert isinstance(a, TrioDatagrams)
        assert a.address.host == host
        sent = [b"", *(str(n).encode() for n in range(50)), b"x" * 1_401]
        assert all(a.send(datagram, b.address) for datagram in sent)
        assert await receive(b, len(sent)) == [(datagram, a.address) for datagram in sent]
        assert not a.send(b"", Address("::1" if host != "::1" else "127.0.0.1", 9)), "other family"


async def test_the_fake_network_loses_and_delays_as_told(net: FakeNet, autojump_clock: MockClock) -> None:
    seed = 20
    rng = random.Random(seed)
    delays = [None if rng.random() < 0.3 else rng.uniform(0.0, 5.0) for _ in range(200)]  # seconds
    async with trio.open_nursery() as nursery, opened("10.0.0.1", "10.0.0.2") as (a, b):

        async def deliver_late(packet: UDPPacket, delay: float) -> None:
            await trio.sleep(delay)
            net.deliver_packet(packet)

        def route(packet: UDPPacket) -> None:
            delay = delays[packet.payload[0]]
            if delay is not None:
                nursery.start_soon(deliver_late, packet, delay)

        net.route_packet = route  # type: ignore[assignment]
        start = trio.current_time()
        for n in range(200):
            assert a.send(bytes([n]), b.address)
        arriving = sorted((delay, n) for n, delay in enumerate(delays) if delay is not None)
        assert 100 < len(arriving) < 180, f"seed {seed}"
        received = await receive(b, len(arriving))
        assert [datagram[0] for datagram, _ in received] == [n for _, n in arriving], f"seed {seed}"
        assert trio.current_time() - start == pytest.approx(arriving[-1][0])
        assert b.receive() == []


async def test_the_fake_network_drops_what_no_queue_holds(net: FakeNet) -> None:
    async with opened("10.0.0.1", "10.0.0.2") as (a, b):
        taken = sum(a.send(b"x", b.address) for _ in range(MAX_BATCH + 10))
        assert taken == MAX_BATCH
        await trio.testing.wait_all_tasks_blocked()
        assert a.send(b"one too many for the other end", b.address)
        await trio.testing.wait_all_tasks_blocked()
        assert b.receive() == [(b"x", a.address)] * MAX_BATCH


async def test_the_fake_network_sends_what_was_sent_before_close(net: FakeNet) -> None:
    async with opened("10.0.0.1", "10.0.0.2") as (a, b):
        for n in range(5):
            assert a.send(bytes([n]), b.address)
        a.close()
        assert [datagram for datagram, _ in await receive(b, 5)] == [bytes([n]) for n in range(5)]


async def test_the_fake_network_binds_an_address_once_until_it_is_closed(net: FakeNet) -> None:
    async with opened("10.0.0.1") as (a,), trio.open_nursery() as nursery:
        with pytest.raises(OSError, match="cannot bind UDP") as caught:
            await open_datagrams(a.address, nursery)
        assert caught.value.errno == errno.EADDRINUSE
        a.close()
        again = await open_datagrams(a.address, nursery)
        assert again.address == a.address
        again.close()


async def test_a_cancelled_nursery_closes_its_datagrams(net: FakeNet) -> None:
    async with trio.open_nursery() as nursery:
        endpoint = await open_datagrams(Address("10.0.0.1", 7946), nursery)
        assert endpoint.send(b"never sent", endpoint.address)
        nursery.cancel_scope.cancel()
    with pytest.raises(trio.ClosedResourceError):
        await endpoint.readable()
    async with trio.open_nursery() as nursery:
        (await open_datagrams(Address("10.0.0.1", 7946), nursery)).close()


class FailingSocket(trio.socket.SocketType):
    """A trio socket whose calls end as scripted; when the script ends, it was closed by somebody else."""

    def __init__(self, script: list[tuple[bytes, Any] | OSError]) -> None:
        self.script = script
        self.sent: list[bytes] = []

    def getsockname(self) -> Any:
        return ("127.0.0.1", 7946)

    def close(self) -> None:
        pass

    async def recvfrom(self, size: int, flags: int = 0) -> Any:
        await trio.lowlevel.checkpoint()
        step = self.script.pop(0) if self.script else OSError(errno.EBADF, "bad file descriptor")
        if isinstance(step, OSError):
            raise step
        return step

    async def sendto(self, *args: Any) -> int:
        await trio.lowlevel.checkpoint()
        if args[0] == b"unlucky":
            raise OSError(errno.ENETUNREACH, "network is unreachable")
        self.sent.append(args[0])
        return len(args[0])


async def test_errors_of_a_trio_socket_lose_only_what_failed() -> None:
    source = ("127.0.0.1", 7947)
    sock = FailingSocket([(b"a", source), ConnectionResetError(errno.ECONNRESET, "refused"), (b"b", source)])
    with trio.fail_after(LIMIT):
        async with trio.open_nursery() as nursery:
            endpoint = TrioDatagrams(sock, nursery)
            for datagram in (b"first", b"unlucky", b"last"):
                assert endpoint.send(datagram, Address(*source))
            assert await receive(endpoint, 2) == [(b"a", Address(*source)), (b"b", Address(*source))]
            endpoint.close()
    assert sock.sent == [b"first", b"last"]
