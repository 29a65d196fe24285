"""Resolves host names. A name that does not resolve in time yields no addresses rather than an error."""

__lazy_modules__ = ["idna"]  # it comes with trio

import contextlib
import ipaddress
import socket
from collections.abc import Awaitable, Callable, Sequence

import idna
import trio

from gossipgroups.discovery.threads import run_in_thread
from gossipgroups.process.green_threads import native
from gossipgroups.protocol.ids import Address
from gossipgroups.settings.url import DEFAULT_PORT, parse_endpoint

LOOKUP_TIMEOUT = 60.0
"""Seconds after which a lookup counts as hung. A dead name server costs glibc 5 s per search domain."""
LOOKUP_ERRORS = (OSError, ValueError, RuntimeError)
"""Expected failures: the name is unknown, it cannot be encoded for DNS, or no thread is available."""

LookUp = Callable[[str], Awaitable[Sequence[str]]]
"""Resolves a name to numeric addresses. On failure, it returns none or raises one of `LOOKUP_ERRORS`."""


async def system_lookup(name: str) -> list[str]:
    """Resolve a name with the system resolver. May raise any of `LOOKUP_ERRORS`."""
    # trio has no getter for the resolver that an application may have installed.
    custom_resolver = trio.socket.set_custom_hostname_resolver(None)
    trio.socket.set_custom_hostname_resolver(custom_resolver)
    if custom_resolver is None:
        return await run_in_thread(lambda: _getaddrinfo(name), key=name)
    answers = await trio.socket.getaddrinfo(name, None, type=socket.SOCK_DGRAM)
    return [str(sockaddr[0]) for *_, sockaddr in answers]


def _getaddrinfo(name: str) -> list[str]:
    # IDNA 2008, as in trio. The standard library's IDNA 2003 maps some names to a different host.
    encoded = name.encode() if name.isascii() else idna.encode(name, uts46=True)
    answers = native("socket").getaddrinfo(encoded, None, type=socket.SOCK_DGRAM)
    return [str(sockaddr[0]) for *_, sockaddr in answers]


async def resolve(endpoint: str, look_up: LookUp = system_lookup) -> tuple[Address, ...]:
    """Resolve "host:port" or "host", preserving the resolver's order. The port defaults to `DEFAULT_PORT`.

    Returns `()` if the name does not resolve within `LOOKUP_TIMEOUT`. Raises `InvalidValue` if malformed.
    """
    return await addresses_of(*parse_endpoint(endpoint, default_port=DEFAULT_PORT), look_up)


async def addresses_of(host: str, port: int, look_up: LookUp) -> tuple[Address, ...]:
    """Resolve a host and combine its addresses with `port`. Numeric hosts skip the resolver."""
    if numeric_host(host):
        await trio.lowlevel.checkpoint()
        return (Address(host, port),)
    found: Sequence[str] = ()
    with trio.move_on_after(LOOKUP_TIMEOUT), contextlib.suppress(*LOOKUP_ERRORS):
        found = await look_up(host)
    return to_addresses(found, port)


def to_addresses(hosts: Sequence[str], port: int) -> tuple[Address, ...]:
    """Combine a resolver's answer with a port, dropping duplicates and scoped addresses."""
    return tuple(dict.fromkeys(Address(numeric, port) for text in hosts if (numeric := numeric_host(text))))


def numeric_host(host: str) -> str | None:
    """Return the canonical form of a numeric host, or `None` for a name or an address with a scope."""
    try:
        ipaddress.ip_address(host)
        canonical, _ = parse_endpoint(host, default_port=0)
    except ValueError:
        return None
    return canonical
