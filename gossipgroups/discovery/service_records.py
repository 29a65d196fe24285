"""Resolves seeds from DNS SRV records (RFC 2782).

Requires dnspython (the `dns` extra), because `getaddrinfo` cannot query SRV records.
"""

from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from gossipgroups.discovery.names import LOOKUP_TIMEOUT
from gossipgroups.discovery.threads import run_in_thread
from gossipgroups.process.green_threads import call_in_application, patcher

if TYPE_CHECKING:
    from dns.asyncresolver import Resolver
    from dns.resolver import Answer

HOSTS_FILE = Path("/etc/hosts")


async def look_up_service(service: str) -> list[tuple[str, int]]:
    """Return a service's hosts and ports in priority order. Raises `OSError` if there are none."""
    # Use a new resolver each time, because the system's name servers may have changed.
    resolver = await run_in_thread(_new_resolver, key=_new_resolver)
    import dns.exception  # noqa: PLC0415 - optional, and loaded by now
    import dns.resolver  # noqa: PLC0415

    try:
        if patcher() is None:
            answer = await resolver.resolve(service, "SRV", search=True, lifetime=LOOKUP_TIMEOUT)
        else:  # trio cannot use green sockets, and the blocking resolver can
            answer = await run_in_thread(
                partial(call_in_application, partial(_resolve, service)), key=service
            )
    except (dns.exception.Timeout, dns.resolver.NoNameservers) as error:
        raise TimeoutError(f"no name server has answered for {service}: {error}") from error
    except dns.exception.DNSException as error:
        raise OSError(f"{service} has no SRV records: {error}") from error
    records = sorted(answer, key=lambda record: (record.priority, -record.weight))
    targets = [(record.target.to_text(omit_final_dot=True), record.port) for record in records]
    # A final dot disables the resolver's search list, but glibc then misses the name in the hosts file.
    listed = await run_in_thread(_names_in_hosts_file, key=HOSTS_FILE)
    return [(host if host.lower() in listed else f"{host.rstrip('.')}.", port) for host, port in targets]


def _new_resolver() -> Resolver:
    """Import dnspython and read the system's configuration, either of which can block."""
    import dns.asyncresolver  # noqa: PLC0415
    import dns.exception  # noqa: PLC0415

    try:
        return dns.asyncresolver.Resolver()
    except dns.exception.DNSException as error:
        raise OSError(f"cannot find the name servers: {error}") from error


def _resolve(service: str) -> Answer:
    import dns.resolver  # noqa: PLC0415

    return dns.resolver.Resolver().resolve(service, "SRV", search=True, lifetime=LOOKUP_TIMEOUT)


def _names_in_hosts_file() -> set[str]:
    try:
        with HOSTS_FILE.open(encoding="ascii", errors="replace") as lines:
            return {name for line in lines for name in line.partition("#")[0].lower().split()[1:]}
    except OSError:  # the resolver cannot read it either
        return set()
