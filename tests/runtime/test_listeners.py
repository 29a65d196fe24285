"""How a process finds its listening sockets, without disturbing them."""

import errno
import os
import socket
import sys
from contextlib import ExitStack

import pytest

import gossipgroups as gg
from gossipgroups.runtime.admin import listeners
from gossipgroups.runtime.admin.listeners import find_entrances, select_held
from tests.support.local_socket import wait_for_local_socket
from tests.support.waiting import address_of

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs descriptors")


@pytest.fixture(autouse=True, params=["this system", "options of macOS"])
def system(request, monkeypatch):
    monkeypatch.setattr(listeners, "_remembered", {})
    if request.param == "options of macOS":
        read_option = listeners._BorrowedSocket.getsockopt

        def lack_option(sock, level, option):
            if option == socket.SO_ACCEPTCONN:
                raise OSError(errno.ENOPROTOOPT, "Protocol not available")
            return read_option(sock, level, option)

        monkeypatch.setattr(listeners._BorrowedSocket, "getsockopt", lack_option)
        monkeypatch.delattr(socket, "SOCK_NONBLOCK", raising=False)


def listen(port=0, **options):
    return socket.create_server(("127.0.0.1", port), **options)


def addresses(address):
    return {listener.address for listener in find_entrances(address)}


def identity_of(sock):
    (listener,) = find_entrances(sock.getsockname())
    return listener.identity


def test_only_listening_sockets_of_the_application_are_found(own_runtime_directory):
    before = addresses(None)
    with ExitStack() as stack:
        wait_for_local_socket(address_of(stack.enter_context(gg.get_coordinator("gossip:///listeners"))))
        server = stack.enter_context(listen())
        stack.enter_context(socket.create_connection(server.getsockname()))
        stack.enter_context(server.accept()[0])
        stack.enter_context(socket.socket())
        stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)).bind(("127.0.0.1", 0))
        assert addresses(None) - before == {server.getsockname()}
        assert len(find_entrances(server.getsockname())) == 1


def test_address_of_a_request_selects_its_socket(own_runtime_directory):
    path = f"{own_runtime_directory}/http"
    with listen() as first, listen() as second, socket.create_server(path, family=socket.AF_UNIX):
        assert addresses(first.getsockname()) == {first.getsockname()}
        assert addresses(("192.0.2.7", second.getsockname()[1])) == {second.getsockname()}  # as for 0.0.0.0
        assert addresses((path, None)) == {(path, None)}
        assert (path, None) in addresses(("", None))
        assert first.getsockname() not in addresses(("", None))
        assert addresses(("proxy.example", 443)) >= {first.getsockname(), second.getsockname(), (path, None)}


def test_sockets_that_reuse_a_port_are_one():
    with listen(reuse_port=True) as first, listen(first.getsockname()[1], reuse_port=True):
        assert len({listener.identity for listener in find_entrances(first.getsockname())}) == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has network namespaces")
@pytest.mark.parametrize("reuse_port", [False, True])
def test_one_address_in_two_containers_is_not_one_socket(reuse_port, monkeypatch):
    with listen(reuse_port=reuse_port) as first:
        port, identity = first.getsockname()[1], identity_of(first)
    monkeypatch.setattr(listeners, "network_id", lambda: -1)
    with listen(port, reuse_port=reuse_port) as second:
        assert identity_of(second) != identity


def test_closed_socket_still_counts_except_in_a_fork(monkeypatch):
    with listen() as server:
        address, identity = server.getsockname(), identity_of(server)
    assert select_held([identity, "another"]) == {identity}
    assert addresses(address) == {address}
    monkeypatch.setattr(os, "getpid", os.getppid)
    assert select_held([identity]) == set()


@pytest.mark.parametrize("host", ["127.0.0.1", "0.0.0.0"])
def test_later_request_inspects_only_its_own_socket(host, monkeypatch):
    inspect, inspected = listeners._inspect, []
    with socket.create_server((host, 0)) as server:
        address = "127.0.0.1", server.getsockname()[1]
        first = find_entrances(address)
        monkeypatch.setattr(listeners, "_inspect", lambda number: inspected.append(number) or inspect(number))
        assert find_entrances(address) == first
        assert inspected == [server.fileno()]


@pytest.mark.skipif(sys.platform != "linux", reason="needs inodes and a second loopback address")
def test_remembered_socket_hides_neither_its_neighbour_nor_its_successor():
    with listen() as first:
        port, identity = first.getsockname()[1], identity_of(first)
        with socket.create_server(("127.0.0.2", port)) as neighbour:
            assert addresses(neighbour.getsockname()) == {neighbour.getsockname()}
    with listen(port) as successor:
        assert identity_of(successor) != identity


def test_search_continues_after_unused_descriptors(monkeypatch):
    fcntl = pytest.importorskip("fcntl")
    monkeypatch.setattr(listeners, "MAX_UNUSED_RUN", 100)
    with ExitStack() as stack:
        with listen() as server:
            address = server.getsockname()
            copy = fcntl.fcntl(server, fcntl.F_DUPFD, server.fileno() + 120)
        stack.callback(os.close, copy)
        with open(os.devnull) as file:
            stack.callback(os.close, fcntl.fcntl(file, fcntl.F_DUPFD, copy - 60))
        assert addresses(address) == {address}


def test_search_leaves_sockets_open_and_blocking():
    with listen() as server, socket.create_connection(server.getsockname()) as client:
        server.setblocking(False)
        socket.setdefaulttimeout(5)
        try:
            assert addresses(server.getsockname()) == {server.getsockname()}
        finally:
            socket.setdefaulttimeout(None)
        assert os.get_blocking(client.fileno())
