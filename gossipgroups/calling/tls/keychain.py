"""The TLS contexts for a coordinator's current keys, and the choice of a key for each connection.

A caller takes the first key in the member's node register that it has itself, and asks in the handshake for
the name `<node id>.<key id>.gossipgroups.invalid`. The server answers with the certificate of that name, and
requires one under the same key. `keys use` changes the first key, so callers move to new connections well
before the old key is removed. From then on, its remaining connections can neither read nor write.
"""

__lazy_modules__ = ["gossipgroups.calling.tls.certificates"]  # only sealed calls need it

import os
import ssl
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import cache, partial
from typing import Any, cast

from gossipgroups.calling.rules.choice import Member
from gossipgroups.calling.tls.certificates import Certificate
from gossipgroups.calling.tls.ssl_internals import create_strict_context, on_client_hello
from gossipgroups.errors import CoordinatorClosed
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.keys import Key
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.transport.network import current_network

DOMAIN = "gossipgroups.invalid"
REMOVAL_GRACE = 2.0
"""Seconds for which open connections outlast their key. Their callers may not have heard of the removal, if
it came together with the previous step of the rotation."""
NO_COMMON_KEY = "its node has none of this process's keys (compare them with `gossipgroups keys list`)"


def name_in_tls(node_id: NodeId, key: Key) -> str:
    """Return the name in a node's certificate under a key."""
    return f"{node_id.hex()}.{key.id}.{DOMAIN}"


def is_simulated() -> bool:
    """Return whether calls skip TLS. A simulation has no strangers, and cannot run a thread's TLS socket."""
    return not current_network.get().open_to_strangers


def needs_tls(member: Member) -> bool:
    """Return whether the connections to a member must prove a key."""
    return member.is_sealed and not is_simulated()


class Credentials:
    """What a node presents and trusts under one key. Any thread may use it."""

    def __init__(self, key: Key, node_id: NodeId, get_handle: Callable[[], NodeHandle]) -> None:
        self.key, self.node_id, self._get_handle = key, node_id, get_handle
        cluster = get_handle().settings.cluster
        self.certificate: Certificate = Certificate(key, cluster, name_in_tls(node_id, key))
        self._contexts: dict[tuple[int, tuple[str, ...]], ssl.SSLContext] = {}

    @property
    def is_removed(self) -> bool:
        """Whether the node no longer has the key."""
        return self._get_handle().keys.seconds_since_removal(self.key) is not None

    @property
    def is_revoked(self) -> bool:
        """Whether the connections under this key must end."""
        seconds = self._get_handle().keys.seconds_since_removal(self.key)
        return seconds is not None and seconds >= REMOVAL_GRACE

    def shared_context(self, role: int, protocols: tuple[str, ...]) -> ssl.SSLContext:
        """Return a context for all connections in a role, which offers `protocols` by ALPN."""
        if (context := self._contexts.get((role, protocols))) is None:
            context = self._create_context(role)
            if protocols:
                context.set_alpn_protocols(protocols)
            self._contexts[role, protocols] = context
        return context

    def create_context_for(self, node_id: NodeId) -> ssl.SSLContext:
        """Return a client's context that accepts only one node, whichever address its user connects to."""
        context: Any = self._create_context(ssl.PROTOCOL_TLS_CLIENT)
        context.peer_name = name_in_tls(node_id, self.key)
        # Not a subclass, for which anyio would need a worker thread in each handshake.
        context.wrap_bio = partial(_wrap_bio, context.wrap_bio, context.peer_name)
        context.wrap_socket = partial(_wrap_socket, context.wrap_socket, context.peer_name)
        return cast(ssl.SSLContext, context)

    def _create_context(self, role: int) -> ssl.SSLContext:
        context = _create_empty_context(role)
        self.certificate.load_into(context)
        context.credentials = self  # type: ignore[attr-defined]
        return context


class Keychain:
    """Creates the credentials of one caller or server on first use. Any thread may use it."""

    def __init__(self, get_handle: Callable[[], NodeHandle]) -> None:
        self._get_handle = get_handle
        self._credentials: dict[Key, Credentials] = {}

    @property
    def keys(self) -> Collection[Key]:
        """The keys that the node accepts now, with the one in use first."""
        return self._get_handle().keys.secret_keys.values()

    def key_for(self, member: Member, excluded: Iterable[Key] = ()) -> Key | None:
        """Return the key for a connection to a member, or `None` if the two nodes have none in common."""
        own_keys = self._get_handle().keys.secret_keys
        for key_id in member.key_ids:
            if (key := own_keys.get(key_id)) is not None and key not in excluded:
                return key
        return None

    def credentials_for(self, key: Key) -> Credentials:
        """Return the credentials under one of the node's `keys`."""
        if (node_id := self._get_handle().node_id) is None:  # it has been restarted meanwhile
            raise CoordinatorClosed("cannot create a certificate before the coordinator has started")
        credentials = self._credentials.get(key)
        if credentials is None or credentials.node_id != node_id:
            credentials = Credentials(key, node_id, self._get_handle)
            kept = {each.key: each for each in self._credentials.values() if not each.is_removed}
            self._credentials = kept | {key: credentials}
        return credentials

    def create_server_context(self, protocols: Sequence[str]) -> ssl.SSLContext:
        """Return a context without a certificate, which each handshake replaces with that of its key."""
        for key in self.keys:  # so that an error shows at the start, and not in a handshake
            self.credentials_for(key).shared_context(ssl.PROTOCOL_TLS_SERVER, tuple(protocols))
        context = _create_empty_context(ssl.PROTOCOL_TLS_SERVER)
        on_client_hello(context, partial(self._choose_context, tuple(protocols)))
        return context

    def _choose_context(self, protocols: tuple[str, ...], connection: Any, client_hello: bytes) -> None:
        """The message needs no parsing, because the name only selects the key that the client must prove."""
        node_id = self._get_handle().node_id
        for key in self.keys:
            if node_id is not None and name_in_tls(node_id, key).encode("ascii") in client_hello:
                # OpenSSL takes the certificate, the authority and ALPN from the new context. The versions,
                # `verify_mode` and `num_tickets` remain those of the first, which must be as strict.
                connection.context = self.credentials_for(key).shared_context(
                    ssl.PROTOCOL_TLS_SERVER, protocols
                )
                return
        connection.context = _refusing_context()


def credentials_in(context: ssl.SSLContext) -> Credentials | None:
    """Return the credentials from which a context was made."""
    return getattr(context, "credentials", None)


def peer_name_in(context: ssl.SSLContext) -> str:
    """Return the name of the only server that a result of `Credentials.create_context_for` accepts."""
    return context.peer_name  # type: ignore[attr-defined, no-any-return]


def has_revoked_key(connection: Any) -> bool:
    """Return whether an `SSLObject` or `SSLSocket` must end."""
    credentials = credentials_in(connection.context)
    return credentials is not None and credentials.is_revoked


def _create_empty_context(role: int) -> ssl.SSLContext:
    """Return a context that requires a certificate of the other side, and trusts nobody yet."""
    context = create_strict_context(role)
    if role == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0  # a resumed session would skip the certificate, and so outlive its key
    context.sslobject_class = _revocable(context.sslobject_class)
    context.sslsocket_class = _revocable(context.sslsocket_class)
    return cast(ssl.SSLContext, context)


@cache
def _refusing_context() -> ssl.SSLContext:
    """Return a server's context under a key that nobody has. Without any, OpenSSL would blame the version."""
    context = _create_empty_context(ssl.PROTOCOL_TLS_SERVER)
    Certificate(Key.generate(os.urandom), "nobody", DOMAIN).load_into(context)
    return context


@cache
def _revocable(base: Any) -> Any:
    """Derive a class whose connections fail once their key is revoked, in whichever server or client.

    The base is not fixed, because gevent replaces `SSLSocket`.
    """

    def check(connection: Any) -> None:
        if has_revoked_key(connection):
            advice = "to let calls finish, wait longer after 'keys use'"
            raise ssl.SSLError(ssl.SSL_ERROR_SSL, f"the key of this connection has been removed; {advice}")

    class Revocable(base):  # type: ignore[misc]
        def read(self, *arguments: Any, **options: Any) -> Any:
            received = base.read(self, *arguments, **options)
            check(self)  # afterwards, because a thread may have waited since before the removal
            return received

        def write(self, data: Any) -> Any:
            check(self)
            return base.write(self, data)

        def send(self, *arguments: Any, **options: Any) -> Any:  # only sockets have it
            check(self)
            return base.send(self, *arguments, **options)

    return Revocable


def _wrap_bio(
    wrap: Callable[..., Any],
    name: str,
    incoming: ssl.MemoryBIO,
    outgoing: ssl.MemoryBIO,
    server_side: bool = False,
    server_hostname: object = None,
    session: ssl.SSLSession | None = None,
) -> Any:
    return wrap(incoming, outgoing, server_side, name, session)


def _wrap_socket(wrap: Callable[..., Any], name: str, *arguments: Any, **options: Any) -> Any:
    return wrap(*arguments, **options | {"server_hostname": name})
