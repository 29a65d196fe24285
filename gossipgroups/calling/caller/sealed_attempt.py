"""Makes an inner transport's connection to a sealed member prove the cluster's key.

The request's URL has the member's name in TLS as its host, and the connection is redirected to the member's
address. A pool therefore keeps the connections of each node and key apart. After a change of the key, new
requests open a new connection, while open ones finish on the old. The server could not achieve that with
HTTP/2, because httpx fails the open requests of a connection that gets a GOAWAY.
"""

import ssl
from typing import Any

from gossipgroups.calling.caller.httpx_internals import redirect_connection, replace_tls
from gossipgroups.calling.rules.choice import Member
from gossipgroups.calling.tls.keychain import Keychain, credentials_in, name_in_tls
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.keys import Key

UNPROVED = "its connection has not proved the cluster's key"
UNFIT_TRANSPORT = (
    "a sealed member needs an inner transport that connects to it directly through httpcore, as httpx's own "
    "does, and that keeps the request's scheme, host and `trace` extension; correct or remove `transport=`, "
    "or call admit_anyone() on the member's Server"
)


class SealedAttempt:
    """One attempt of a request, which follows the events of httpx's `trace` extension."""

    __slots__ = (
        "_has_admitted",
        "_keychain",
        "_member",
        "_protocols",
        "has_failed_handshake",
        "is_direct",
        "key",
        "origin",
    )

    def __init__(self, keychain: Keychain, member: Member, key: Key, protocols: tuple[str, ...]) -> None:
        self._keychain, self._member, self._protocols = keychain, member, protocols
        self.key = key
        self.origin = Address(name_in_tls(member.node_id, key), member.address.port)
        self.is_direct = False
        """Whether the inner transport has begun to connect to the member itself."""
        self.has_failed_handshake = self._has_admitted = False

    def steer(self, event: str, info: dict[str, Any]) -> bool:
        """Adjust a step of the connection. Return false if the connection is open, but must not be used."""
        if event == "connection.connect_tcp.started":
            self.is_direct = redirect_connection(info, self.origin.host, self._member.address.host)
            # Now, because a connection would leak if this raised in the next step.
            self._context()
        elif event == "connection.start_tls.started":
            replace_tls(info, self._context(), self.origin.host)
        elif event == "connection.start_tls.failed":
            self.has_failed_handshake = True
        elif event.endswith(".start_tls.complete"):
            tls = info["return_value"].get_extra_info("ssl_object")
            if not self._has_proved_key(tls):
                self.is_direct = False
                return False
        return True

    def admit_request(self, url: Any) -> bool:
        """Return whether httpcore may send a request with this URL, by which it has chosen the connection."""
        if (url.scheme, url.host) != (b"https", self.origin.host.encode("ascii")):
            self.is_direct = False  # the inner transport has rewritten it, or it is a proxy's CONNECT
            return False
        self._has_admitted = True
        return True

    def admit_reply(self, response: Any) -> bool:
        """Return false if a reply has come over a connection that has not proved the key.

        That happens if the inner transport has replaced `trace`, for this request or for an earlier one.
        """
        if (stream := response.extensions.get("network_stream")) is None:
            return True  # a cache or a mock has no connection
        if (tls := stream.get_extra_info("ssl_object")) is None:
            return self._has_admitted  # a closed socket no longer shows its TLS
        return self._has_proved_key(tls)

    def _context(self) -> ssl.SSLContext:
        credentials = self._keychain.credentials_for(self.key)
        return credentials.shared_context(ssl.PROTOCOL_TLS_CLIENT, self._protocols)

    def _has_proved_key(self, tls: Any) -> bool:
        return credentials_in(tls.context) is not None and tls.server_hostname == self.origin.host
