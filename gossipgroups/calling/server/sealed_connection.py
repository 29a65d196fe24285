"""The TLS layer of a sealed `Server`, between the event loop's socket and uvicorn's protocol.

asyncio's own layer does not suit a server whose every connection has TLS. It keeps a buffer of 256 KiB for
each, gives no reason to a client that it refuses, and delays a stop for up to a minute if a client is silent
in a handshake or a close. Through this one, uvicorn sees a plain connection from the moment it is accepted.

Until its node requires a key, a port takes both TLS and plain connections, which differ in their first byte.
So a cluster can enable encryption without a restart of its servers.
"""

import asyncio
import ssl
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, cast

from gossipgroups.api.arguments import Name
from gossipgroups.calling.log import logger
from gossipgroups.calling.retransmission import limit_backoff, restore_backoff
from gossipgroups.calling.tls.keychain import REMOVAL_GRACE, has_revoked_key
from gossipgroups.calling.tls.ssl_internals import HANDSHAKE_RECORD
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import PLAIN
from gossipgroups.runtime.handle import NodeHandle

HANDSHAKE_TIMEOUT = 60.0
"""Seconds, as in asyncio."""
RECORD_SIZE = 16 * 1024
"""The most data in a TLS record. A `MemoryBIO` never shrinks, so it gets no more than this at a time."""
_EXPLANATION = (
    b"This port serves only callers that hold the cluster's key. "
    b"To open it to other clients, call admit_anyone() on its Server.\n"
)
REFUSAL = (
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\ncontent-length: %d\r\nconnection: close\r\n\r\n%b"
    % (len(_EXPLANATION), _EXPLANATION)
)


class SealedPort:
    """What the connections of one server share."""

    def __init__(
        self,
        context: ssl.SSLContext,
        group: Name,
        get_handle: Callable[[], NodeHandle],
        *,
        admits_plain: bool,
    ) -> None:
        self.context, self._group, self.get_handle = context, group, get_handle
        self.connections: set[SealedConnection] = set()
        self.plain_clients: set[Address | None] = set()
        """The peers of the connections that were admitted without TLS."""
        self._admits_plain = admits_plain
        self._has_warned = False

    @property
    def admits_plain(self) -> bool:
        """Whether a client needs no key. `plain` has the grace of any removed key, and never returns."""
        seconds = self.get_handle().keys.seconds_since_removal(PLAIN)
        if seconds is not None and seconds >= REMOVAL_GRACE:
            self._admits_plain = False
        return self._admits_plain

    def end_revoked(self) -> None:
        """Drop the connections of removed keys, which would otherwise last until their next use."""
        for connection in list(self.connections):
            if connection.is_revoked:
                connection.abort()

    def report_plain_request(self, client: Address | None) -> None:
        """Warn of the first one only, because a probe repeats for ever."""
        if not self._has_warned:
            self._has_warned = True
            logger.warning(
                "the server of group %(group_id)r refused a plain request from %(address)s, because it "
                "serves only callers that hold the cluster's key; for a load balancer, a probe or curl, call "
                "server.admit_anyone() or use another port. Further refusals are not logged",
                group_id=self._group,
                address=client,
            )

    def report_failed_handshake(self, client: Address | None, error: ssl.SSLError) -> None:
        """Log it quietly, because a caller of the cluster reports it too."""
        logger.debug(
            "the server of group %(group_id)r refused a TLS handshake from %(address)s: %(error)s",
            group_id=self._group,
            address=client,
            error=error,
        )


class SealedConnection(asyncio.Protocol, asyncio.Transport):
    """The protocol of a socket, and the transport of uvicorn's protocol.

    It buffers nothing but an incomplete record, so flow control passes straight through.
    """

    _socket: asyncio.Transport
    _client: Address | None
    _handshake_timer: asyncio.TimerHandle

    def __init__(self, port: SealedPort, protocol: asyncio.Protocol) -> None:
        super().__init__()
        self._port, self._protocol = port, protocol
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls: ssl.SSLObject | None = None
        self._is_admitted = self._is_refused = self._is_plain = False
        self._early_output = b""
        """What the protocol has written before the handshake's end, such as the settings of HTTP/2."""

    @property
    def is_revoked(self) -> bool:
        """Whether it was admitted under a key, or under `plain`, that has since been removed."""
        if self._is_plain:
            return not self._port.admits_plain
        return self._tls is not None and has_revoked_key(self._tls)

    # As the socket's protocol.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Tell uvicorn at once, so that its stop also closes the connections that are in their handshake."""
        self._socket = cast(asyncio.Transport, transport)
        peer = transport.get_extra_info("peername")
        self._client = Address(*peer[:2]) if isinstance(peer, tuple) else None
        self._handshake_timer = asyncio.get_running_loop().call_later(HANDSHAKE_TIMEOUT, self.abort)
        self._port.connections.add(self)
        self._protocol.connection_made(self)

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass it on."""
        self._handshake_timer.cancel()
        restore_backoff(self.get_extra_info("socket"))  # the loop closes the socket next
        self._port.connections.discard(self)
        if self._is_plain:
            self._port.plain_clients.discard(self._client)
        self._tls = None  # uvicorn's protocol and this object are a cycle, which is collected late
        self._protocol.connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        """Pass on what the client has sent, once it is admitted."""
        if self._is_refused:
            return
        if self._is_plain and self.is_revoked:  # the server's own check ends when it begins to stop
            self.abort()
        elif self._is_plain:
            self._protocol.data_received(data)
        elif self._tls is not None:
            self._receive_records(self._tls, data)
        elif data[0] == HANDSHAKE_RECORD:
            self._tls = self._port.context.wrap_bio(self._incoming, self._outgoing, server_side=True)
            self._receive_records(self._tls, data)
        elif self._port.admits_plain:
            self._is_plain = True
            self._port.plain_clients.add(self._client)
            self._admit()
            self._protocol.data_received(data)
        else:
            self._port.report_plain_request(self._client)
            self._refuse(REFUSAL)

    def eof_received(self) -> bool | None:
        """Pass it on, and return whether the connection stays open for writing."""
        return self._is_admitted and self._protocol.eof_received()

    def pause_writing(self) -> None:
        """Pass it on."""
        self._protocol.pause_writing()

    def resume_writing(self) -> None:
        """Pass it on."""
        self._protocol.resume_writing()

    def _receive_records(self, tls: ssl.SSLObject, data: bytes) -> None:
        received: list[bytes] = []
        try:
            for piece in _split(data):
                self._incoming.write(piece)
                self._decrypt(tls, received)
        except ssl.SSLError as error:
            if self._is_admitted:
                self.abort()
            else:
                self._port.report_failed_handshake(self._client, error)
                self._refuse(self._outgoing.read())  # the alert
            return
        if self._outgoing.pending and not self.is_closing():
            self._socket.write(self._outgoing.read())
        if plaintext := b"".join(received):
            self._protocol.data_received(plaintext)
        has_ended = bool(received) and not received[-1]
        if has_ended and not self.eof_received():
            self.close()

    def _decrypt(self, tls: ssl.SSLObject, received: list[bytes]) -> None:
        """Append the content of all complete records, and then `b""` if the client has closed its side."""
        try:
            if not self._is_admitted:
                tls.do_handshake()
                # It is a member.
                limit_backoff(self.get_extra_info("socket"), self._port.get_handle().settings.config)
                self._admit()
            while self._incoming.pending:
                received.append(tls.read(RECORD_SIZE))
                if not received[-1]:
                    break
        except ssl.SSLWantReadError:
            pass

    def _admit(self) -> None:
        self._is_admitted = True
        self._handshake_timer.cancel()
        self.write(self._early_output)
        self._early_output = b""

    def _refuse(self, reply: bytes) -> None:
        """Discard further input until the client closes, because a reset could overtake the reply."""
        self._is_refused = True
        self._socket.write(reply)
        with suppress(OSError):  # the client has gone
            self._socket.write_eof()

    # As the transport of uvicorn's protocol.

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send."""
        if not self._is_admitted:
            self._early_output += data
            return
        if self._is_plain:
            if self.is_revoked:
                self.abort()
            else:
                self._socket.write(data)
            return
        if self._tls is None or self.is_closing():
            return
        records = []
        try:
            for piece in _split(data):
                self._tls.write(piece)
                records.append(self._outgoing.read())
        except ssl.SSLError:
            self.abort()
        else:
            self._socket.write(b"".join(records))

    def close(self) -> None:
        """Close after sending what is buffered. TLS does not require waiting for the client's alert."""
        if self._is_admitted and self._tls is not None and not self.is_closing():
            with suppress(ssl.SSLError):
                self._tls.unwrap()
            self._socket.write(self._outgoing.read())
        self._socket.close()

    def abort(self) -> None:
        """Close at once."""
        self._socket.abort()

    def is_closing(self) -> bool:
        """Ask the socket's transport."""
        return self._socket.is_closing()

    def can_write_eof(self) -> bool:
        """Return false, as asyncio's TLS transport does."""
        return False

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Show no TLS, because `CallersScheme` chooses the scheme for each request."""
        return self._socket.get_extra_info(name, default)

    def get_protocol(self) -> asyncio.BaseProtocol:
        """Return uvicorn's protocol."""
        return self._protocol

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Change to the protocol of a WebSocket, or of HTTP/2."""
        self._protocol = cast(asyncio.Protocol, protocol)

    def is_reading(self) -> bool:
        """Ask the socket's transport."""
        return self._socket.is_reading()

    def pause_reading(self) -> None:
        """Pass it on."""
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        """Pass it on."""
        self._socket.resume_reading()

    def get_write_buffer_size(self) -> int:
        """Ask the socket's transport."""
        return self._socket.get_write_buffer_size()

    def get_write_buffer_limits(self) -> tuple[int, int]:
        """Ask the socket's transport."""
        return self._socket.get_write_buffer_limits()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Pass it on."""
        self._socket.set_write_buffer_limits(high, low)


def _split(data: bytes | bytearray | memoryview[Any]) -> Iterator[memoryview]:
    view = memoryview(data).cast("B")
    for start in range(0, len(view), RECORD_SIZE):
        yield view[start : start + RECORD_SIZE]
