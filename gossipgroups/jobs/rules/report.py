"""The record in which a node tells what has become of the runs in its shards.

A claim says only which shards a node holds. The report is a record of its own, because it changes with every
exception, and each change of a claim would delay that claim's convergence. No rule about safety reads it.
"""

from functools import lru_cache
from typing import NamedTuple

from gossipgroups.jobs.rules.record import Shards, pack_bitmap, unpack_bitmap
from gossipgroups.protocol.ids import encode_name
from gossipgroups.protocol.registers import decode_capabilities, encode_capabilities

MAX_TEXT = 40
"""Bytes of each text, so that a report on 1,024 shards fits in a record."""
NO_KEYS = -1
DISPUTED_LIST = (
    "its members' lists of keys have differed for minutes, so some keys may run nowhere; make every process "
    "call KeySet.replace with the whole list"
)


class Report(NamedTuple):
    """One node's report on one job. A node that has nothing to tell publishes none."""

    ended: Shards = 0
    """Shards whose function has returned. With named keys, that of every key."""
    failing: Shards = 0
    """Shards with a key that has raised, and whose retry has not passed its trial."""
    listed_keys: int = NO_KEYS
    """The size of its `KeySet`."""
    list_digest: int = 0
    is_list_disputed: bool = False
    """Whether that has long differed from another member's."""
    running_keys: int = 0
    failing_keys: int = 0
    ended_keys: int = 0
    error: str = ""
    """The class of its latest exception, while it has a penalty or failing keys."""
    example_key: str = ""
    """A key that is failing, or else one that has ended."""

    @property
    def has_keys(self) -> bool:
        """Whether the job is that of `run_keys`."""
        return self.listed_keys != NO_KEYS

    def encode(self) -> bytes | None:
        """Encode the report as a member's capabilities, unless it is empty."""
        if self == Report():
            return None
        ended, failing, *numbers, error, example_key = self
        bitmaps = pack_bitmap(ended), pack_bitmap(failing)
        return encode_capabilities([*bitmaps, *numbers, _shorten(error), _shorten(example_key)])


def _shorten(text: str) -> str:
    encoded = encode_name(text)
    if len(encoded) > MAX_TEXT:
        encoded = encoded[: MAX_TEXT - 3] + "…".encode()
    return encoded.decode(errors="ignore")


_TYPES = [bytes, bytes, int, int, bool, int, int, int, str, str]


@lru_cache(maxsize=1024)
def decode_report(packed_untrusted: bytes | None) -> Report:
    """Decode a report. An invalid one is empty, and trailing fields of later releases are ignored."""
    fields = None if packed_untrusted is None else decode_capabilities(packed_untrusted)
    if type(fields) is not list or [type(field) for field in fields[: len(_TYPES)]] != _TYPES:
        return Report()
    ended, failing, *rest = fields[: len(_TYPES)]
    return Report(unpack_bitmap(ended), unpack_bitmap(failing), *rest)
