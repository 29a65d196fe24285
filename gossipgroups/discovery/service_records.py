"""Finds seeds that DNS lists as a service, in SRV records (RFC 2782): hosts with their ports.

This needs the library dnspython (extra `dns`), as the operating system cannot look up such records.
"""

from __future__ import annotations

from gossipgroups.discovery.names import LOOKUP_TIMEOUT


async def look_up_service(service: str) -> list[tuple[str, int]]:
    """Returns hosts and ports of a service, the best priority first. Raises `OSError` if there are none."""
    # Imported only when it is used, as most programs do not need it.
    import dns.asyncresolver  # noqa: PLC0415
    import dns.exception  # noqa: PLC0415

    try:
        # A new resolver each time, as the name servers of this machine may have changed.
        answer = await dns.asyncresolver.Resolver().resolve(
            service, "SRV", search=True, lifetime=LOOKUP_TIMEOUT
        )
    except dns.exception.DNSException as error:
        raise OSError(f"{service} has no SRV records: {error}") from error
    records = sorted(answer, key=lambda record: (record.priority, -record.weight))
    # The final dot keeps the resolver from applying its search list to the target.
    return [(record.target.to_text(), record.port) for record in records]
