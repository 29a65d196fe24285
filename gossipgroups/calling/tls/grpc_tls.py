"""Gives the cluster's certificates to gRPC, which has a TLS library of its own.

grpcio's Python API has no option for the TLS version, so it also accepts TLS 1.2. Nor can it end a
connection, or add an interceptor to an existing server, so only the handshake checks the key.
"""

__lazy_modules__ = ["gossipgroups.calling.tls.certificates"]  # only sealed calls need it

import os
import ssl
from collections.abc import Sequence
from importlib import import_module
from typing import Any

from gossipgroups.calling.tls.certificates import Certificate
from gossipgroups.calling.tls.keychain import DOMAIN, Credentials, Keychain, credentials_in, peer_name_in
from gossipgroups.errors import CoordinatorClosed, InvalidValue, hides_variables, shortened
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import Key


@hides_variables
def grpc_channel(
    host: str, port: int, tls: ssl.SSLContext | None = None, options: Sequence[tuple[str, Any]] = ()
) -> Any:
    """Return a `grpc.aio.Channel` to a member. Pass this function to `Clients` as its `connect`.

    It needs the package grpcio, and uses no proxy. The guide is docs/calling.md#other-protocols.

    Args:
        host: The member's address.
        port: Its port.
        tls: What `Clients` passes for a sealed member.
        options: Further options of the channel. Set them with `functools.partial`.

    Raises:
        InvalidValue: `tls` does not come from `Clients`.
    """
    grpc, target = import_module("grpc"), str(Address(host, port))
    # Otherwise a new channel can inherit the backoff and the last error of the one that it replaces.
    options = [*options, ("grpc.use_local_subchannel_pool", 1)]
    options.append(("grpc.enable_http_proxy", 0))  # `https_proxy` is meant for the internet
    if tls is None:
        return grpc.aio.insecure_channel(target, options)
    if (credentials := credentials_in(tls)) is None:
        raise InvalidValue(
            f"'tls' must be the context that Clients passes to 'connect', got {shortened(tls)}"
        )
    own = credentials.certificate
    channel_credentials = grpc.ssl_channel_credentials(own.authority_pem, own.export_private_key(), own.pem)
    options.append(("grpc.ssl_target_name_override", peer_name_in(tls)))
    return grpc.aio.secure_channel(target, channel_credentials, options)


def create_server_credentials(keychain: Keychain) -> Any:
    """Return `grpc.ServerCredentials` that follow the node's keys. gRPC chooses a certificate by its name."""
    grpc = import_module("grpc")

    def read_credentials() -> list[Credentials]:
        return [keychain.credentials_for(key) for key in keychain.keys]

    known = read_credentials()
    if not known:
        raise CoordinatorClosed("cannot add a gRPC port before the coordinator has started; start it first")

    @hides_variables
    def configure(credentials: list[Credentials]) -> Any:
        certificates = [each.certificate for each in credentials]
        if not certificates:
            # gRPC refuses an empty list and keeps the previous one, so trust a key that nobody has.
            certificates = [Certificate(Key.generate(os.urandom), "nobody", DOMAIN)]
        pairs = [(certificate.export_private_key(), certificate.pem) for certificate in certificates]
        authorities = b"".join(certificate.authority_pem for certificate in certificates)
        return grpc.ssl_server_certificate_configuration(pairs, authorities)

    def fetch_changes() -> Any:
        """Run in a thread of gRPC's, before each handshake."""
        nonlocal known
        if (current := read_credentials()) == known:
            return None
        configuration = configure(current)
        known = current  # only now, so that the next handshake tries again after a failure
        return configuration

    return grpc.dynamic_ssl_server_credentials(
        configure(known), fetch_changes, require_client_authentication=True
    )
