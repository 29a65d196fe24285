"""Routes the requests of an MCP session to the member that issued its id.

The client sees the id with a prefix that stands for the member. Nothing is stored, so any process can route
the session.
"""

import re
from collections.abc import Iterable
from zlib import crc32

from gossipgroups.protocol.ids import encode_name

SESSION_HEADER = "mcp-session-id"
_RAW_HEADER = SESSION_HEADER.encode()
_PREFIX = re.compile(r"\A[0-9a-f]{8}~")


def find_session(headers: Iterable[tuple[bytes, bytes]]) -> str | None:
    """Return the session's id in raw headers, which is much faster than a failed lookup in httpx's."""
    for name, value in headers:
        if name.lower() == _RAW_HEADER:
            return value.decode("latin-1")
    return None


def prefix_of(member_id: str) -> str:
    """Return the prefix for the ids of a member's sessions."""
    return f"{crc32(encode_name(member_id)):08x}~"


def remove_prefix(session: str) -> str:
    """Return a session's id as its member knows it."""
    return _PREFIX.sub("", session)
