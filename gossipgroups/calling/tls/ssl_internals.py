"""Creates a TLS context that trusts only what we load. This is the only use of a private name of `ssl`.

`truststore.inject_into_ssl()` replaces `ssl.SSLContext` with a subclass that also trusts the system's
authorities. The original class must be used instead, but its setters then call themselves for ever, as they
do after a late monkey patch by gevent. So the attributes are set through the built-in class beneath it.
"""

from __future__ import annotations

import ssl
from _ssl import _SSLContext
from typing import Any


def create_strict_context(role: int) -> Any:
    """Return an `SSLContext` for TLS 1.3 that requires the other side's certificate, and trusts nobody."""
    original: Any = next(kind for kind in ssl.SSLContext.__mro__ if "truststore" not in kind.__module__)
    context, built_in = original(role), vars(_SSLContext)
    built_in["minimum_version"].__set__(context, ssl.TLSVersion.TLSv1_3)
    built_in["verify_mode"].__set__(context, ssl.CERT_REQUIRED)
    return context
