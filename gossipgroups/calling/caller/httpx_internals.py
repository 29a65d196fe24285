"""Every use of an undocumented part of httpx, httpx2 and their httpcore. A change in one is never unsafe.

- **A member's URL.** The public ways parse the whole URL again, which is a fifth of a transport's cost. If
  the private attribute changes, the public way is used instead.
- **The arguments of a connection.** httpcore passes the same dict to `trace` and to the step that it reports.
  That is the only way to give another TLS context to a user's inner transport. If it changes, calls to sealed
  members fail unsent, with an error that says so.
- **Whether an inner transport speaks HTTP/2.** If the attribute changes, sealed calls use HTTP/1.1.
"""

import ssl
from functools import cache, lru_cache
from typing import Any

from gossipgroups.protocol.ids import Address


def protocols_of(transport: Any) -> tuple[str, ...]:
    """Return what an inner transport wants to offer by ALPN. Without an offer, it uses its default."""
    pool = getattr(transport, "_pool", None)
    return ("h2", "http/1.1") if getattr(pool, "_http2", False) else ()


def redirect_connection(started: dict[str, Any], name: str, host: str) -> bool:
    """Change the event `connect_tcp.started` from `name` to `host`. Return false if it is for a proxy."""
    if started.get("host") != name:
        return False
    started["host"] = host
    return True


def replace_tls(started: dict[str, Any], context: ssl.SSLContext, name: str) -> None:
    """Change the event `start_tls.started`, so that the handshake uses `context`, and asks for `name`."""
    started.update(ssl_context=context, server_hostname=name)


def set_step_timeout(started: dict[str, Any], seconds: float) -> None:
    """Change the time limit of the step that an event such as `start_tls.started` announces."""
    started["timeout"] = seconds


def url_at(http: Any, url: Any, scheme: str, address: Address) -> Any:
    """Return a URL of the package `http` with another origin, and without credentials or fragment."""
    build = _combine if _can_combine(http) else _parse
    return build(http, url, scheme, address)


def _parse(http: Any, url: Any, scheme: str, address: Address) -> Any:
    return http.URL(f"{scheme}://{address}{url.raw_path.decode('ascii')}")


def _combine(http: Any, url: Any, scheme: str, address: Address) -> Any:
    parts = url._uri_reference
    combined = http.URL(_origin(http, scheme, address))
    combined._uri_reference = combined._uri_reference._replace(path=parts.path or "/", query=parts.query)
    return combined


@lru_cache(maxsize=1024)
def _origin(http: Any, scheme: str, address: Address) -> Any:
    return http.URL(f"{scheme}://{address}")


@cache
def _can_combine(http: Any) -> bool:
    url, address = http.URL("https://user@group/a%2Fb?q=1#part"), Address("10.0.0.1", 8000)
    try:
        combined, parsed = _combine(http, url, "http", address), _parse(http, url, "http", address)
        return (str(combined), combined.raw_path) == (str(parsed), parsed.raw_path)
    except AttributeError, TypeError, ValueError:
        return False
