"""The undocumented parts of httpx are as we assume. `test_sealed.py` covers the arguments of connections."""

import sys
from functools import partial
from itertools import product
from types import ModuleType

import httpx
import httpx2
import pytest

from gossipgroups.calling.caller import httpx_internals
from gossipgroups.protocol.ids import Address

URLS = [
    "".join(parts)
    for parts in product(
        ["http://agents", "https://user:secret@agents:8443", "ws://agents"],
        ["", "/", "/a%2Fb/../c d", "//é"],
        ["", "?", "?q=%C3%A9&r=a b"],
        ["", "#part"],
    )
]
ADDRESSES = [Address("10.0.0.1", 80), Address("10.0.0.1", 8000), Address("fd00::1", 443)]


@pytest.mark.parametrize("http", [httpx, httpx2])
def test_combined_url_equals_the_parsed_one(http):
    assert httpx_internals._can_combine(http)
    for text, scheme, address in product(URLS, ["http", "https"], ADDRESSES):
        url = http.URL(text)
        combined = httpx_internals.url_at(http, url, scheme, address)
        parsed = httpx_internals._parse(http, url, scheme, address)
        assert (str(combined), combined.raw_path, combined.port) == (
            str(parsed),
            parsed.raw_path,
            parsed.port,
        )
        assert url == http.URL(text)


def test_unknown_internals_fall_back_to_parsing():
    class Changed:
        class URL(str):
            raw_path = b"/path"

    url = httpx_internals.url_at(Changed, Changed.URL(""), "http", ADDRESSES[1])
    assert url == "http://10.0.0.1:8000/path"


@pytest.mark.parametrize("http", [httpx, httpx2])
@pytest.mark.parametrize("kind", ["HTTPTransport", "AsyncHTTPTransport"])
def test_inner_transport_shows_whether_it_speaks_http2(http, kind, monkeypatch):
    monkeypatch.setitem(sys.modules, "h2", ModuleType("h2"))  # which only a connection would use
    create = partial(getattr(http, kind), verify=False)
    assert httpx_internals.protocols_of(create(http2=True)) == ("h2", "http/1.1")
    assert httpx_internals.protocols_of(create()) == httpx_internals.protocols_of(None) == ()
