"""Kernel TCP connections: state changes, listener sharing and misbehaving clients."""

import os
import socket
import sys
from contextlib import ExitStack
from functools import partial

import pytest
import trio

from gossipgroups import get_coordinator
from gossipgroups.config import Config
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.swim.connections import Attempt, TcpEvent
from gossipgroups.transport.tcp import proxy
from gossipgroups.transport.tcp.binding import open_client
from gossipgroups.transport.tcp.kernel import MAX_ACCEPTED
from gossipgroups.transport.udp.interface import family
from tests.support.platforms import has_ipv6, needs_loopback_range
from tests.support.tcp import LOOPBACK, Process, in_gossip_loop, next_changes
from tests.support.waiting import LIMIT, eventually, free_port

HOSTS = [LOOPBACK, pytest.param("::1", marks=pytest.mark.skipif(not has_ipv6(), reason="requires IPv6"))]


@needs_loopback_range
def test_open_close_and_refusal_are_reported() -> None:
    async def test(process: Process) -> None:
        local = process.open()
        remote = process.open(bind="127.0.0.2")
        listener = Address("127.0.0.2", remote.port)
        woken = []
        local.call_on_change(lambda: woken.append(True))
        local.maintain([Attempt(listener, 1)])
        assert await next_changes(local) == [(1, TcpEvent.OPENED)]
        local.maintain([Attempt(listener, 1), Attempt(listener, 2)])
        assert await next_changes(local) == [(2, TcpEvent.OPENED)]
        remote.close()
        assert sorted(await next_changes(local, 2)) == [(1, TcpEvent.ENDED), (2, TcpEvent.ENDED)]
        local.maintain([Attempt(listener, 3)])
        assert await next_changes(local) == [(3, TcpEvent.REFUSED)]
        assert len(woken) == 5
        local.close()

    in_gossip_loop(test)


def test_coordinators_in_one_process_share_listener() -> None:
    async def test(process: Process) -> None:
        first, second = process.open(), process.open()
        assert first.port == second.port
        with socket.create_connection((LOOPBACK, first.port), timeout=LIMIT) as client:
            first.close()
            await eventually(lambda: second._listeners[LOOPBACK]._accepted)
            client.setblocking(False)
            with pytest.raises(BlockingIOError):
                client.recv(1)
            second.close()
            client.settimeout(LIMIT)
            assert client.recv(1) == b""
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((LOOPBACK, first.port), timeout=LIMIT)

    in_gossip_loop(test)


def test_listener_survives_a_connection_without_address(monkeypatch: pytest.MonkeyPatch) -> None:
    """On macOS, `accept` returns no address for an IPv6 connection that has already been reset."""
    accept = socket.socket.accept

    async def test(process: Process) -> None:
        local = process.open()
        with monkeypatch.context() as patch:
            patch.setattr(socket.socket, "accept", lambda listener: (accept(listener)[0], None))
            with socket.create_connection((LOOPBACK, local.port), timeout=LIMIT) as nameless:
                assert await trio.to_thread.run_sync(nameless.recv, 1) == b""
        with socket.create_connection((LOOPBACK, local.port), timeout=LIMIT) as later:
            later.shutdown(socket.SHUT_WR)  # only a listener that has accepted it closes the other half
            assert await trio.to_thread.run_sync(later.recv, 1) == b""
        local.close()

    in_gossip_loop(test)


def test_connection_fails_if_server_sends_data() -> None:
    async def test(process: Process) -> None:
        local = process.open()
        with socket.create_server((LOOPBACK, 0)) as server:
            local.maintain([Attempt(Address(*server.getsockname()), 1)])
            assert await next_changes(local) == [(1, TcpEvent.OPENED)]
            accepted, _ = server.accept()
            with accepted:
                accepted.send(b"SSH-2.0-")
                assert await next_changes(local) == [(1, TcpEvent.FAILED)]
                with pytest.raises(ConnectionResetError):
                    accepted.recv(1)
        local.close()

    in_gossip_loop(test)


@needs_loopback_range
def test_listener_drops_clients_that_flood_or_send_data() -> None:
    async def test(process: Process) -> None:
        local = process.open()
        listener = (LOOPBACK, local.port)
        with ExitStack() as stack:

            async def connect(source: str) -> socket.socket:
                # In a thread, so that the loop can accept it.
                call = partial(socket.create_connection, listener, LIMIT, source_address=(source, 0))
                return stack.enter_context(await trio.to_thread.run_sync(call))

            honest = [await connect(f"127.0.0.{octet}") for octet in range(2, 5)]
            flood = [await connect("127.0.0.9") for _ in range(MAX_ACCEPTED)]
            for sock in flood[-3:]:
                assert await trio.to_thread.run_sync(sock.recv, 1) == b"", "there are too many from this host"
            flood[0].send(b"GET / HTTP/1.1\r\n\r\n")
            with pytest.raises(ConnectionResetError):
                await trio.to_thread.run_sync(flood[0].recv, 1)
            honest.append(await connect("127.0.0.7"))
            honest.append(await connect("127.0.0.8"))  # evicts one of the flooding host's connections
            assert await trio.to_thread.run_sync(flood[1].recv, 1) == b""
            for sock in honest:
                sock.setblocking(False)
                with pytest.raises(BlockingIOError):
                    sock.recv(1)
        local.close()

    in_gossip_loop(test)


@needs_loopback_range
def test_listener_falls_back_when_configured_port_is_busy() -> None:
    async def test(process: Process) -> None:
        with socket.socket() as reservation:
            # Linux lets SO_REUSEADDR sockets share a port until one of them listens.
            reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reservation.bind(("0.0.0.0", 0))
            config = Config.lan().but(listener_port=reservation.getsockname()[1])
            first, other = process.open(config), process.open(config, bind="127.0.0.2")
            assert first.port == other.port == config.listener_port
            first.close()
            blocker = socket.create_server((LOOPBACK, config.listener_port))
        with blocker:
            again = process.open(config)
            assert again.port != config.listener_port
            again.close()
        other.close()

    in_gossip_loop(test)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs os.fork")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")  # safe: the child only uses pipes
@needs_loopback_range
def test_forked_child_does_not_affect_connections() -> None:
    async def test(process: Process) -> None:
        local, remote = process.open(), process.open(bind="127.0.0.2")
        local.maintain([Attempt(Address("127.0.0.2", remote.port), 1)])
        assert await next_changes(local) == [(1, TcpEvent.OPENED)]
        (reader, writer), (ready, notify) = os.pipe(), os.pipe()
        child = os.fork()
        if not child:
            os.close(writer)
            os.close(notify)
            os.read(reader, 1)  # until the parent has closed the pipe, or has died
            os._exit(0)
        os.close(reader)
        os.close(notify)
        try:
            await trio.to_thread.run_sync(os.read, ready, 1)  # EOF once the child's fork hooks have run
            assert local.changes() == []
            remote.close()
            assert await next_changes(local) == [(1, TcpEvent.ENDED)]
        finally:
            os.close(ready)
            os.close(writer)
            os.waitpid(child, 0)
        local.close()

    in_gossip_loop(test)


@needs_loopback_range
def test_check_is_closed_by_a_running_process_but_not_by_a_kernel_alone():
    async def test(process):
        local, remote = process.open(), process.open(bind="127.0.0.2")
        with socket.create_server((LOOPBACK, 0)) as stalled:
            kept = Attempt(Address(*stalled.getsockname()), 1, is_check=True)
            local.maintain([kept])
            assert await next_changes(local) == [(1, TcpEvent.OPENED)]
            local.maintain([kept, Attempt(Address("127.0.0.2", remote.port), 2, is_check=True)])
            assert await next_changes(local, 2) == [(2, TcpEvent.OPENED), (2, TcpEvent.ENDED)]
            local.close()
        remote.close()

    in_gossip_loop(test)


@needs_loopback_range
@pytest.mark.parametrize("is_check", [False, True])
def test_each_coordinator_connects_from_its_bound_address(is_check):
    async def test(process):
        sources = {"127.0.0.2": "127.0.0.2", "127.0.0.3": "127.0.0.3", "0.0.0.0": LOOPBACK}
        coordinators = {bind: process.open(bind=bind) for bind in sources}
        with socket.create_server((LOOPBACK, 0)) as server:
            for bind, local in coordinators.items():
                local.maintain([Attempt(Address(*server.getsockname()), 1, is_check)])
                assert await next_changes(local) == [(1, TcpEvent.OPENED)]
                accepted, (source, _) = server.accept()
                accepted.close()
                local.close()
                assert source == sources[bind]

    in_gossip_loop(test)


@pytest.mark.skipif(sys.platform != "linux", reason="needs IP_BIND_ADDRESS_NO_PORT")
@pytest.mark.parametrize("bind", HOSTS)
def test_binding_reserves_no_ephemeral_port(bind):
    with open_client(bind, Address(bind, 1)) as sock:
        assert sock.getsockname()[:2] == (bind, 0)


def test_connection_fails_if_the_bound_address_has_another_family():
    async def test(process):
        local = process.open()
        local.maintain([Attempt(Address("::1", local.port), 1)])
        assert await next_changes(local) == [(1, TcpEvent.FAILED)]
        local.close()

    in_gossip_loop(test)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux marks handshakes")
@pytest.mark.parametrize("is_check", [False, True])
@pytest.mark.parametrize("bind", HOSTS)
def test_handshake_without_the_mark_is_a_proxys(bind, is_check, caplog):
    async def test(process):
        local = process.open(bind=bind)
        assert local.is_marked
        with socket.create_server((bind, 0), family=family(Address(bind, 0))) as server:
            unmarked = Address(bind, server.getsockname()[1])
            for attempt, expected in [
                (Attempt(unmarked, 1, is_check, is_marked=True), TcpEvent.PROXIED),
                (Attempt(unmarked, 2, is_check), TcpEvent.OPENED),  # an older release, or another platform
                (Attempt(Address(bind, local.port), 3, is_check, is_marked=True), TcpEvent.OPENED),
                (Attempt(unmarked, 4, is_check, is_marked=True), TcpEvent.PROXIED),
            ]:
                local.maintain([attempt])
                events = []
                while not events:  # the listener ends a busy check, and that may be reported first
                    events = [
                        event for number, event in await next_changes(local) if number == attempt.number
                    ]
                assert events[0] == expected
        local.close()
        assert caplog.text.count(f"TCP connections to {unmarked} end at a proxy") == 1

    in_gossip_loop(test)


class OldLinuxSocket(socket.socket):
    """Announces the MSS that was set, but reports the default until it is connected."""

    def getsockopt(self, level, option):
        return super().getsockopt(level, option) if proxy._is_connected(self) else 536


class SandboxedSocket(socket.socket):
    """Stores the MSS that was set, and never announces it."""

    stored = None

    def setsockopt(self, level, option, value):
        self.stored = value

    def getsockopt(self, level, option):
        return self.stored or super().getsockopt(level, option)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux marks handshakes")
@pytest.mark.parametrize(("kernel", "is_marked"), [(OldLinuxSocket, True), (SandboxedSocket, False)])
def test_listener_counts_as_marked_only_if_its_kernel_announces_the_mark(kernel, is_marked, monkeypatch):
    monkeypatch.setattr(proxy, "native_socket", kernel)
    monkeypatch.setattr(proxy, "_announces_mark", proxy._announces_mark.__wrapped__)
    with kernel(socket.AF_INET, socket.SOCK_STREAM) as listener:
        assert proxy.mark(listener) is is_marked


def own_register(url):
    with get_coordinator(url, "a") as coordinator:
        return coordinator._handle.snapshot.registers[coordinator._handle.node_id]


def test_listener_has_the_number_of_a_fixed_udp_port_unless_that_is_taken() -> None:
    port = free_port()
    url = f"gossip:///ports?bind={LOOPBACK}:{port}"
    assert own_register(url).listener.port == port
    with socket.create_server((LOOPBACK, port)):
        assert own_register(url).listener.port != port


@pytest.mark.skipif(sys.platform != "linux", reason="reads Linux's socket options")
def test_watch_survives_a_lost_keepalive_behind_a_firewall_that_forgets_after_four_minutes() -> None:
    async def test(process: Process) -> None:
        local, attempt = process.open(), Attempt(Address(LOOPBACK, free_port()), 1, is_watch=True)
        with socket.create_server(attempt.listener):
            local.maintain([attempt])
            option = local._sockets[attempt].getsockopt
            assert option(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
            idle_time = option(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE)
            assert idle_time + option(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL) < 240
            local.close()

    in_gossip_loop(test)
