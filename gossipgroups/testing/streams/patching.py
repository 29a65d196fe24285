"""Makes the standard library and trio create simulated sockets, and describe the simulated host."""

import socket
import threading
from collections.abc import Callable
from functools import partial, wraps
from typing import Any

import trio

from gossipgroups.testing.patches import Patches
from gossipgroups.testing.process import Process, current_process
from gossipgroups.testing.real_sockets import refuse
from gossipgroups.testing.streams.internals import TRIO_CONVERSIONS
from gossipgroups.testing.streams.tcp_socket import Descriptor, Socket
from gossipgroups.testing.streams.trio_socket import TrioSocket


def _process() -> Process | None:
    process = current_process.get()
    return process if process is not None and process.network._has_sockets else None


def _wrap_new(new: Callable[..., Any]) -> Any:
    def create(
        cls: Any, family: int = -1, type: int = -1, proto: int = -1, fileno: Any = None, **_: Any
    ) -> Any:
        if isinstance(fileno, Descriptor):  # as in `SSLContext.wrap_socket`
            refuse(
                "cannot simulate a blocking TLS socket or a socket's copy; use an async client, or mock it"
            )
        is_tcp = family in (-1, socket.AF_INET) and type in (-1, socket.SOCK_STREAM) and fileno is None
        if cls is socket.socket and is_tcp and (process := _process()) is not None:
            return new(Socket).open(process)
        return new(cls)  # `real_sockets` guards the others

    return staticmethod(create)


def _wrap_conversion(real: Callable[[Any], Any]) -> Any:
    return wraps(real)(lambda sock: TrioSocket(sock) if isinstance(sock, Socket) else real(sock))


def _wrap_wait(real: Callable[[Any], Any]) -> Any:
    @wraps(real)
    def wait(fd: Any) -> Any:
        if isinstance(fd, Descriptor | Socket | TrioSocket):
            refuse(f"cannot simulate trio.lowlevel.{real.__name__}; use the methods of a trio socket")
        return real(fd)

    return wait


def _in_program(simulated: Callable[..., Any], real: Callable[..., Any]) -> Any:
    @wraps(real)
    def call(*args: Any) -> Any:
        return real(*args) if (process := _process()) is None else simulated(process, *args)

    return call


def _host_entry(process: Process, host: str) -> tuple[str, list[str], list[str]]:
    found = socket.getaddrinfo(host, None, socket.AF_INET, socket.SOCK_STREAM)
    addresses = [str(sockaddr[0]) for *_, sockaddr in found]
    return process.network._host_table.name_of(addresses[0]), [], addresses


def _first_address(process: Process, host: str) -> str:
    _, _, addresses = _host_entry(process, host)
    return addresses[0]


_FUNCTIONS: dict[tuple[Any, str], Callable[..., Any]] = {
    (socket, "gethostname"): lambda process: process.network._host_table.name_of(process.host),
    (socket, "gethostbyname"): _first_address,
    (socket, "gethostbyname_ex"): _host_entry,
    (socket, "gethostbyaddr"): _host_entry,
    # uvicorn handles signals only there, and a schedule in an async test runs in another thread.
    (threading, "main_thread"): lambda process: process.thread,
}

simulated_sockets = Patches(
    {(socket.socket, "__new__"): _wrap_new}
    | dict.fromkeys(TRIO_CONVERSIONS, _wrap_conversion)
    | {(trio.lowlevel, name): _wrap_wait for name in ("wait_readable", "wait_writable")}
    | {key: partial(_in_program, simulated) for key, simulated in _FUNCTIONS.items()}
)
