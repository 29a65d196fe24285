"""The file that announces a coordinator's address in the per-user directory.

    {"version": 1, "pid": 4711, "address": "127.0.0.1:4012", "cluster": "blue", "node": "0123456789abcdef"}

Its name combines a hash of the cluster name with the node ID. The directory may contain anything, so files
that do not match this format exactly are skipped.
"""

import hashlib
import ipaddress
import json
from functools import lru_cache
from typing import NamedTuple

from gossipgroups.errors import GossipError
from gossipgroups.protocol.ids import NODE_ID_BYTES, Address, check_name, encode_name
from gossipgroups.settings.url import parse_endpoint

MAX_ENTRY_BYTES = 4096
"""More than twice the largest valid file: a 255-byte cluster name, escaped at six characters per byte."""

_VERSION = 1
_FIELDS = {"version": int, "pid": int, "address": str, "cluster": str, "node": str}


class Entry(NamedTuple):
    """A coordinator's announcement."""

    pid: int
    address: Address
    cluster: str
    node_id: bytes

    def encode(self) -> bytes:
        """Serialise the entry as JSON."""
        values = (_VERSION, self.pid, str(self.address), self.cluster, self.node_id.hex())
        return json.dumps(dict(zip(_FIELDS, values, strict=True))).encode("ascii")

    def file_name(self) -> str:
        """Return the name of the file."""
        return f"{cluster_prefix(self.cluster)}{self.node_id.hex()}.json"


@lru_cache(maxsize=64)
def cluster_prefix(cluster: str) -> str:
    """Return the file name prefix for a cluster's entries."""
    return hashlib.blake2b(encode_name(cluster), digest_size=8).hexdigest() + "-"


@lru_cache(maxsize=256)  # the same few files are read repeatedly
def decode_untrusted(content: bytes) -> Entry | None:
    """Parse an entry, returning `None` if it is invalid."""
    try:
        fields = json.loads(content.decode("ascii")) if len(content) <= MAX_ENTRY_BYTES else None
        if not isinstance(fields, dict) or {key: type(value) for key, value in fields.items()} != _FIELDS:
            return None
        host, port = parse_endpoint(fields["address"])
        ip = ipaddress.ip_address(host)
        cluster = check_name("cluster", fields["cluster"])
        node_id = bytes.fromhex(fields["node"])
    except ValueError, RecursionError, GossipError:
        return None
    if fields["version"] != _VERSION or not 0 < fields["pid"] < 1 << 31 or len(node_id) != NODE_ID_BYTES:
        return None
    if port == 0 or ip.is_unspecified or ip.is_multicast:
        return None
    entry = Entry(fields["pid"], Address(host, port), cluster, node_id)
    return entry if json.loads(entry.encode()) == fields else None
