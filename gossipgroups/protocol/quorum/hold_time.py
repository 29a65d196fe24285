"""The *hold time* of a worker: for how long its runs can go on after it has been cut off.

That is its lease and its cleanup, which depend on its own settings. Each of its claims therefore carries it.
"""

from gossipgroups.config import Config
from gossipgroups.protocol.quorum.lease import LEASE_PERIODS
from gossipgroups.protocol.registers import MAX_COUNTER, decode_capabilities

FIELD_INDEX = 24
"""The position of the hold time among the fields of a claim (`jobs/rules/record.py`)."""
USUAL_MILLISECONDS = 22_000
"""The hold time of a claim that omits it. This value is part of the wire format."""


def hold_time_of(config: Config) -> float:
    """Return the hold time of a node with these settings, in seconds."""
    return LEASE_PERIODS * config.probe_period + config.drain_timeout


def encode_hold_time(seconds: float) -> int:
    """Return the value of the field: the milliseconds, or 0 for the usual ones."""
    milliseconds = round(seconds * 1000)
    return 0 if milliseconds == USUAL_MILLISECONDS else milliseconds


def decode_hold_time(field_untrusted: object) -> float:
    """Return the seconds for a value of the field."""
    if type(field_untrusted) is int and 0 < field_untrusted <= MAX_COUNTER:
        return field_untrusted / 1000
    return USUAL_MILLISECONDS / 1000


def hold_time_in(claim_untrusted: bytes) -> float:
    """Return the hold time in an encoded claim, in seconds."""
    fields = decode_capabilities(claim_untrusted)
    has_field = type(fields) is list and len(fields) > FIELD_INDEX
    return decode_hold_time(fields[FIELD_INDEX] if has_field else None)
