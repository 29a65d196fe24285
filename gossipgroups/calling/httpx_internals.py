"""Builds a member's URL from a request's. This is the only use of a private name of httpx or httpx2.

Their public ways parse the whole URL again, which is a fifth of a transport's cost. If the private attribute
changes, the result is still right, because the public way is used instead.
"""

from __future__ import annotations

from functools import cache, lru_cache
from typing import Any

from gossipgroups.protocol.ids import Address


def url_at(http: Any, url: Any, address: Address) -> Any:
    """Return a URL of the package `http` with another host and port, and without credentials or fragment."""
    build = _combine if _can_combine(http) else _parse
    return build(http, url, address)


def _parse(http: Any, url: Any, address: Address) -> Any:
    return http.URL(f"{url.scheme}://{address}{url.raw_path.decode('ascii')}")


def _combine(http: Any, url: Any, address: Address) -> Any:
    parts = url._uri_reference
    combined = http.URL(_origin(http, parts.scheme, address))
    combined._uri_reference = combined._uri_reference._replace(path=parts.path or "/", query=parts.query)
    return combined


@lru_cache(maxsize=1024)
def _origin(http: Any, scheme: str, address: Address) -> Any:
    return http.URL(f"{scheme}://{address}")


@cache
def _can_combine(http: Any) -> bool:
    url, address = http.URL("https://user@group/a%2Fb?q=1#part"), Address("10.0.0.1", 8000)
    try:
        combined, parsed = _combine(http, url, address), _parse(http, url, address)
        return (str(combined), combined.raw_path) == (str(parsed), parsed.raw_path)
    except (AttributeError, TypeError, ValueError):
        return False
