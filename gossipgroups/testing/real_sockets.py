"""Keeps real sockets away from simulated hosts, and reports a program's use of them.

Faults do not affect such a socket, and a program that retries its calls hides every exception. Its test would
pass without having tested anything, so the reports bypass the program.
"""

import errno
import inspect
import os
import re
import socket
import sys
import warnings
from collections.abc import Callable
from functools import cache, partial, wraps
from types import MethodDescriptorType
from typing import Any, NoReturn

from gossipgroups.testing.hosts import ANY, LOOPBACK, Hosts
from gossipgroups.testing.patches import Patches
from gossipgroups.testing.threads.python_internals import GETADDRINFO, current_frame
from gossipgroups.testing.threads.turns import NotSimulated, clock_offset, here
from gossipgroups.transport.network import current_network

_ADVICE = "mock it, or pass sockets=True if it is Python's non-blocking TCP over IPv4"
_AUDIT_EVENTS = frozenset(("socket.bind", "socket.connect", "socket.sendmsg", "socket.sendto"))
"""Their arguments are the socket and the address. `connect_ex` counts as `connect`."""


def current_hosts() -> Hosts | None:
    """Return the hosts of the caller's network, if it is simulated."""
    return getattr(current_network.get(), "_host_table", None)


def has_simulated_sockets() -> bool:
    """Return whether the caller is part of a program that runs with `sockets=True`."""
    return clock_offset.get() is not None and getattr(current_network.get(), "_has_sockets", False)


def refuse(reason: str) -> NoReturn:
    """Abort the simulation, whatever the program does with the exception."""
    if here.run is not None:
        here.run.abort(reason)
    raise getattr(here.run, "error", None) or NotSimulated(reason)


def warn(message: str) -> None:
    """Issue a warning when the calling program has exited, so that it cannot catch one that is an error."""
    if here.run is None or here.run.is_closed or clock_offset.get() is None:
        warnings.warn(message, RuntimeWarning, stacklevel=2)
    else:
        here.run.warnings[message] = None


def _check(action: str, targets: list[str]) -> None:
    """Report a real socket, and raise if it would reach the machine that has a simulated host's address."""
    if (hosts := current_hosts()) is None:
        return
    if has_simulated_sockets():
        refuse(f"cannot simulate {action}; only Python's non-blocking TCP over IPv4 is supported, so mock it")
    problem = f"the program uses a real socket for {action}"
    if target := next(filter(hosts.is_simulated, targets), None):
        message = f"{problem}, which cannot reach the simulated host {target}; {_ADVICE}"
        warn(message)
        raise OSError(errno.EHOSTUNREACH, message)
    if clock_offset.get() is not None:
        warn(f"{problem}, which faults do not affect; filter this warning, {_ADVICE}")


def _check_method(name: str, sock: socket.socket, args: tuple[Any, ...]) -> None:
    """Check a call of a real socket's method. Its last argument may be an address."""
    if sock.family not in (socket.AF_INET, socket.AF_INET6):
        kind = getattr(sock.family, "name", "a socket")
    else:
        kind = "UDP" if sock.type == socket.SOCK_DGRAM else "TCP"
    hosts = [os.fsdecode(address[0]) for address in args[-1:] if _is_address(address)]
    if name == "sendmsg" and not hosts:
        return  # its connection was checked
    if name == "bind" and kind != "UDP":
        return  # libraries bind TCP sockets to detect IPv6
    if sock.family == socket.AF_INET6:
        kind = f"IPv6 {kind}"
    _check(f"{kind} {name}({', '.join(hosts)})", hosts)


def _wrap_method(real: Callable[..., Any], name: str) -> Any:
    if type(real) is not MethodDescriptorType:  # a mock with a spec would pass `isinstance`
        # A test's mock must be called unchecked, but it looks like a wrapper that calls the built-in method.
        _audit_replaced_methods()
        return _check_failed_lookups(real, name) if _is_plain_function(real) else real

    @wraps(real)
    def checked(self: socket.socket, /, *args: Any) -> Any:
        _check_method(name, self, args)
        return real(self, *args)

    return checked


def _is_plain_function(replacement: object) -> bool:
    return inspect.isfunction(replacement) and not hasattr(replacement, "mock_calls")


def _check_failed_lookups(replacement: Callable[..., Any], name: str) -> Any:
    """Check a call whose host name does not resolve, which ends before its audit event."""

    @wraps(replacement)
    def checked(self: socket.socket, /, *args: Any, **kwargs: Any) -> Any:
        try:
            return replacement(self, *args, **kwargs)
        except socket.gaierror:
            _check_method(name, self, args)
            raise

    return checked


@cache
def _audit_replaced_methods() -> None:
    """Check the calls that reach the built-in methods through their replacements.

    An audit hook cannot be removed, and slows the whole process, so it is added only when it is needed.
    """

    def audit(event: str, args: tuple[Any, ...]) -> None:
        if event in _AUDIT_EVENTS:
            caller = current_frame().f_back
            is_checked = caller is not None and caller.f_globals is globals()
            if not is_checked:
                _check_method(event.removeprefix("socket."), args[0], args[1:])

    sys.addaudithook(audit)


def _is_address(value: object) -> bool:
    return (
        isinstance(value, tuple)
        and len(value) > 1
        and isinstance(value[0], str | bytes)
        and isinstance(value[1], int)
    )


def _wrap_getaddrinfo(real: Callable[..., Any]) -> Any:
    """Resolve the names of simulated hosts, and with simulated sockets no others."""

    def getaddrinfo(
        host: Any, port: Any, family: int = 0, kind: int = 0, proto: int = 0, flags: int = 0
    ) -> Any:
        name = os.fsdecode(host or (ANY if flags & socket.AI_PASSIVE else LOOPBACK))
        hosts = current_hosts()
        if hosts is None or not (has_simulated_sockets() or hosts.is_simulated(name)):
            return real(host, port, family, kind, proto, flags)
        # Names resolve despite AI_NUMERICHOST, with which trio decides whether it needs a thread.
        try:
            return [
                found
                for address in hosts.resolve(name) or [name]
                for found in real(address, port, family, kind, proto, socket.AI_NUMERICHOST)
            ]
        except socket.gaierror:
            if not flags & socket.AI_NUMERICHOST:
                hosts.on_unknown_name(name)
            raise

    return getaddrinfo


GUARDS: dict[tuple[Any, str], Callable[[Any], object]] = {
    **{
        (socket.socket, name): partial(_wrap_method, name=name)
        for name in ("bind", "connect", "connect_ex", "listen", "sendmsg", "sendto")
        if hasattr(socket.socket, name)
    },
    GETADDRINFO: _wrap_getaddrinfo,
}
"""For `Patches`."""


def _wrap_grpc(real: Callable[..., Any], name: str) -> Any:
    defining_module = getattr(inspect.unwrap(real), "__globals__", {}).get("__name__", "")
    if defining_module.partition(".")[0] != "grpc":
        return real  # a test's mock

    @wraps(real)
    def checked(*args: Any, **kwargs: Any) -> Any:
        target = "" if name == "server" else str(args[0] if args else kwargs.get("target"))
        _check(f"grpcio's {name}({target})", re.findall(r"(?<=\[)[^]]+|[\w.-]+", target))
        return real(*args, **kwargs)

    return checked


@cache
def _grpc_guards(*modules: object) -> Patches:
    names = ("insecure_channel", "secure_channel", "server")
    return Patches({(module, name): partial(_wrap_grpc, name=name) for module in modules for name in names})


def grpc_guards() -> Patches:
    """Return the guards for grpcio, if it is imported. It opens its sockets in C."""
    modules = (sys.modules.get(name) for name in ("grpc", "grpc.aio"))
    return _grpc_guards(*(module for module in modules if hasattr(module, "insecure_channel")))
