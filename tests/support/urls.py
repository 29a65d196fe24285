"""Formats parsed URLs, so that tests can check that parsing loses nothing."""

from math import inf
from urllib.parse import quote, urlencode

from gossipgroups.settings.parsing import FOREVER
from gossipgroups.settings.url import GossipUrl


def format_url(url: GossipUrl) -> str:
    """Return a URL that parses to an equal value."""
    query = {"bind": url.bind, "preset": url.preset, "join_timeout": repr(url.join_timeout)}
    if url.advertise is not None:
        query["advertise"] = url.advertise
    if url.start_alone:
        query["start_alone"] = "yes"
    if url.keys is not None:
        query["keys"] = url.keys
    if url.namespace is not None:
        query["namespace"] = url.namespace
    query |= {name: FOREVER if value == inf else repr(value) for name, value in url.overrides.items()}
    query |= url.options
    cluster = quote(url.cluster, safe="", errors="surrogateescape")
    return (
        f"gossip://{','.join(url.seeds or ())}/{cluster}?"
        f"{urlencode(query, errors='surrogateescape', quote_via=quote, safe=':[]')}"
    )
