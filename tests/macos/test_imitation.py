"""Each restriction is in force, so that the other tests do not pass merely because they run on Linux."""

import errno
import multiprocessing
import os
import resource
import selectors
import signal
import socket
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from gossipgroups.process.green_threads import native, native_socket
from tests.support.waiting import LIMIT

pytestmark = pytest.mark.skipif(os.getenv("IMITATED_SYSTEM") != "macos", reason="needs the imitation")


def test_platform_is_darwin():
    assert {sys.platform for _ in range(100)} == {"darwin"}  # also once Python has specialised the lookup
    assert multiprocessing.get_start_method() == "spawn"


def test_temporary_directory_is_long():
    assert len(tempfile.gettempdir()) == 56


def test_socket_path_is_limited_to_103_bytes(own_runtime_directory):
    path = f"{own_runtime_directory}/".ljust(103, "s")
    with native_socket(socket.AF_UNIX, socket.SOCK_STREAM) as sock:
        for call in (sock.bind, sock.connect, sock.connect_ex):
            with pytest.raises(OSError, match="path too long"):
                call(f"{path}s")
        sock.bind(path)


def test_full_backlog_refuses_connections(own_runtime_directory):
    with ExitStack() as stack:
        server, first, second = (stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(3))
        server.bind(path := f"{own_runtime_directory}/socket")
        server.listen(0)
        first.connect(path)
        second.setblocking(False)
        assert second.connect_ex(path) == errno.ECONNREFUSED
        with pytest.raises(ConnectionRefusedError):
            second.connect(path)


@pytest.mark.parametrize("use", [open, os.stat, os.listdir, lambda path: Path(path).read_bytes()])
def test_proc_is_missing(use):
    with pytest.raises(FileNotFoundError):
        use("/proc/self/stat")


def test_loopback_has_one_ipv4_address():
    with socket.socket(type=socket.SOCK_DGRAM) as udp, socket.create_server(("127.0.0.1", 0)) as server:
        with pytest.raises(OSError, match=os.strerror(errno.EADDRNOTAVAIL)):
            udp.bind(("127.0.0.2", 0))
        with pytest.raises(TimeoutError):
            socket.create_connection(("127.0.0.2", server.getsockname()[1]), LIMIT)
        udp.bind(("", 0))
        for host in ("127.0.0.2", "127.0.0.1"):
            udp.sendto(host.encode(), (host, udp.getsockname()[1]))
        assert udp.recv(100) == b"127.0.0.1"


def test_linux_socket_options_are_missing():
    assert not hasattr(socket, "MSG_ERRQUEUE")
    with socket.socket(type=socket.SOCK_DGRAM) as sock, pytest.raises(AssertionError, match="needs Linux"):
        sock.setsockopt(socket.IPPROTO_IP, 11, 1)  # IP_RECVERR


def test_selector_is_not_epoll():
    assert native("selectors").DefaultSelector is selectors.PollSelector


def test_descriptors_are_limited_to_256():
    assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] == 256


def test_datagrams_are_limited_to_9216_bytes():
    with native_socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        assert sock.sendto(bytes(9216), sock.getsockname()) == 9216
        with pytest.raises(OSError, match=os.strerror(errno.EMSGSIZE)):
            sock.sendto(bytes(9217), sock.getsockname())


def test_group_of_zombies_cannot_be_signalled():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, start_new_session=True) as process:
        os.killpg(process.pid, signal.SIGKILL)
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(PermissionError):
            os.killpg(process.pid, signal.SIGKILL)


@pytest.mark.parametrize("environment", [None, {"PYTHONPATH": "elsewhere"}], ids=["inherited", "replaced"])
def test_child_processes_are_restricted_too(environment):
    code = "import os, sys; print(sys.platform, os.path.exists('/proc'), os.sysconf('SC_OPEN_MAX'))"
    output = subprocess.check_output([sys.executable, "-c", code], env=environment, text=True)
    assert output == "darwin False 256\n"
