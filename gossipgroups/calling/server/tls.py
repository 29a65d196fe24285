"""Decides whether a server is sealed, and gives the cluster's certificates to servers other than uvicorn."""

import ssl
from collections.abc import Sequence
from enum import IntEnum, auto
from typing import Any

from gossipgroups.api.base import CoordinatorBase, latest_handle_of
from gossipgroups.calling.arguments import check_coordinator
from gossipgroups.calling.rules.choice import PORT, SEALED_PORT
from gossipgroups.calling.tls.grpc_tls import create_server_credentials
from gossipgroups.calling.tls.keychain import Keychain, is_simulated
from gossipgroups.errors import InvalidValue, shortened
from gossipgroups.protocol.keys import PLAIN
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.settings.key_source import find_keys, ring_of


class Encryption(IntEnum):
    """How far a node has come in the steps that enable encryption."""

    ABSENT = auto()
    ACCEPTED = auto()
    """It has a key, but other nodes may still lack it."""
    IN_USE = auto()
    """Every node has the key by now, so callers can use TLS. The node still accepts `plain`."""
    REQUIRED = auto()


def encryption_of(handle: NodeHandle) -> Encryption:
    """Return a node's step. Raises `InvalidValue` if it has not started, and its keys cannot be read."""
    if (source := handle.settings.keys) is None:
        return Encryption.REQUIRED  # by the user's own key; a simulated server acts as a real one would
    # A start in the background may not have published its keys yet.
    ring = handle.keys.ring or ring_of(find_keys(source))
    if ring is None or ring.keys == (PLAIN,):
        return Encryption.ABSENT
    if ring.keys[0] is PLAIN:
        return Encryption.ACCEPTED
    return Encryption.IN_USE if ring.accepts_plain else Encryption.REQUIRED


class ServerTLS:
    """Makes a server of your own accept only callers that hold the cluster's key, as `Server` does.

    The certificates follow the coordinator's keys, so a rotation needs no restart. If the coordinator uses
    `plain` when this object is created, the server has no TLS, and the same program still works until
    `advertised` ends at the removal of `plain`. The guide is docs/calling.md#other-servers-and-mapped-ports.

    Args:
        coordinator: The coordinator of this process.

    Attributes:
        is_sealed: Whether the server requires the key.

    Raises:
        InvalidValue: The coordinator is invalid, or its keys cannot be read.
    """

    def __init__(self, coordinator: CoordinatorBase) -> None:
        check_coordinator(coordinator)
        self._keychain = Keychain(lambda: latest_handle_of(coordinator))
        self.is_sealed: bool = encryption_of(latest_handle_of(coordinator)) >= Encryption.IN_USE
        self._has_tls = self.is_sealed and not is_simulated()

    def __repr__(self) -> str:
        return f"<ServerTLS, {'sealed' if self.is_sealed else 'open'}>"

    def create_context(self, protocols: Sequence[str] = ()) -> ssl.SSLContext | None:
        """Return the context for a server's `ssl` argument, or `None` if the server needs no TLS.

        `protocols` are those to offer by ALPN, such as `["h2", "http/1.1"]`. Setting them on the context has
        no effect. Two seconds after a key's removal, its connections fail at their next read or write.
        """
        if isinstance(protocols, str):
            raise InvalidValue(f"'protocols' must be a list, such as ['h2'], got {shortened(protocols)}")
        return self._keychain.create_server_context(protocols) if self._has_tls else None

    def add_grpc_port(self, server: Any, address: str) -> int:
        """Make a gRPC `server` listen at an `address` such as `"0.0.0.0:0"`, and return the port.

        gRPC cannot end a single connection. To shut out a thief who is already connected under a removed key,
        restart the server, or give it the options `grpc.max_connection_age_ms` and
        `grpc.max_connection_age_grace_ms`. Raises `CoordinatorClosed` if the coordinator has not started.
        """
        if not self._has_tls:
            return int(server.add_insecure_port(address))
        return int(server.add_secure_port(address, create_server_credentials(self._keychain)))

    def capabilities(self, port: int, **others: Any) -> dict[str, Any]:
        """Return what to publish for a server on a `port`, together with any `others`.

        A sealed server publishes `"gossipgroups.port"` instead of `"port"`, so that callers use TLS.
        """
        return {SEALED_PORT if self.is_sealed else PORT: port, **others}
