"""Creates a TLS context that trusts only what we load. This module has all uses of private names of `ssl`.

`truststore.inject_into_ssl()` replaces `ssl.SSLContext` with a subclass that also trusts the system's
authorities. The original class must be used instead, but its setters then call themselves for ever, as they
do after a late monkey patch by gevent. So the attributes are set through the built-in class beneath it.
"""

import _ssl
import ssl
import sys
from collections.abc import Callable
from typing import Any

from gossipgroups.errors import InvalidValue

HANDSHAKE_RECORD = 22
"""The first byte that a TLS client sends."""
CLIENT_HELLO = 1


def create_strict_context(role: int) -> Any:
    """Return an `SSLContext` for TLS 1.3 that requires the other side's certificate, and trusts nobody."""
    original: Any = next(kind for kind in ssl.SSLContext.__mro__ if "truststore" not in kind.__module__)
    context = original(role)
    _set_built_in(context, "minimum_version", ssl.TLSVersion.TLSv1_3)
    _set_built_in(context, "verify_mode", ssl.CERT_REQUIRED)
    return context


def on_client_hello(context: ssl.SSLContext, callback: Callable[[Any, bytes], None]) -> None:
    """Pass each connection and its complete ClientHello to `callback`, before OpenSSL processes the message.

    The callback may replace the connection's context. The public `sni_callback` does not suit an open port,
    because CPython prints a traceback before it calls that, if the client asks for a name that is not ASCII.
    """

    def on_message(
        connection: Any, direction: str, version: int, record_type: int, message_type: int, data: bytes
    ) -> None:
        if (direction, record_type, message_type) == ("read", HANDSHAKE_RECORD, CLIENT_HELLO):
            callback(connection, data)

    _set_built_in(context, "_msg_callback", on_message)


def _set_built_in(context: ssl.SSLContext, name: str, value: object) -> None:
    try:
        getattr(_ssl._SSLContext, name).__set__(context, value)
    except AttributeError as error:
        raise InvalidValue(
            f"cannot use TLS under the cluster's key with Python {sys.version.split()[0]}, whose module ssl "
            f"has changed its internals ({error}); upgrade gossipgroups, or use an older Python"
        ) from error
