"""Where a cluster's own processes can be found on a host, so that it needs no fixed ports and no daemons.

A *door* is a UDP port that is derived from the cluster's name. One process on each listed host holds it
(`runtime/door.py`). It is not the seed's own port, so that a daemon can always bind that, and so that several
clusters can list the same hosts.
"""

from hashlib import blake2b

from gossipgroups.protocol.ids import encode_name
from gossipgroups.settings.url import DEFAULT_PORT, is_loopback_name, is_service, parse_endpoint

DOOR_PORTS = range(49152, 61000)
"""Ephemeral on Linux, macOS and Windows alike, so a firewall that admits the nodes admits their doors."""


def door_port(cluster: str) -> int:
    """Return a cluster's port. All releases must agree on it."""
    digest = blake2b(encode_name(cluster), digest_size=8, person=b"gossipgroups dr").digest()
    return DOOR_PORTS[int.from_bytes(digest, "big") % len(DOOR_PORTS)]


def has_door(seed: str) -> bool:
    """Return whether a seed stands for a host. With another port, or as localhost, it names one process."""
    host, port = parse_endpoint(seed, default_port=DEFAULT_PORT)
    return port == DEFAULT_PORT and not is_service(host) and not is_loopback_name(host)
