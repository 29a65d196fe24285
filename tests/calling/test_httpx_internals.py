"""The quick way to build a member's URL gives the same result as parsing it."""

from itertools import product

import httpx
import httpx2
import pytest

from gossipgroups.calling import httpx_internals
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
    for text, address in product(URLS, ADDRESSES):
        url = http.URL(text)
        combined = httpx_internals.url_at(http, url, address)
        parsed = httpx_internals._parse(http, url, address)
        assert (str(combined), combined.raw_path, combined.port) == (
            str(parsed),
            parsed.raw_path,
            parsed.port,
        )
        assert url == http.URL(text)


def test_unknown_internals_fall_back_to_parsing():
    class Changed:
        class URL(str):
            scheme, raw_path = "http", b"/path"

    assert httpx_internals.url_at(Changed, Changed.URL(""), ADDRESSES[1]) == "http://10.0.0.1:8000/path"
