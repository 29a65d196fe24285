"""What a check has found: one line each, with what is wrong, with what value, and what to do."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum


class Level(StrEnum):
    """How bad it is. Only what is wrong changes the exit status."""

    WRONG = "wrong"
    NOTE = "note"
    GOOD = "ok"


class Cause(StrEnum):
    """What a finding is about, as programs read it. Later releases may add causes, but keep these."""

    ADVERTISE = "advertise"
    BIND = "bind"
    BUFFER = "buffer"
    CLOCK = "clock"
    CLOSED = "closed"
    CLUSTER = "cluster"
    DIRECTORY = "directory"
    FAMILY = "family"
    FIREWALL = "firewall"
    HANGS = "hangs"
    HOST = "host"
    ICMP = "icmp"
    KEYS = "keys"
    LIMIT = "limit"
    LOSS = "loss"
    MTU = "mtu"
    NAME = "name"
    NODE = "node"
    NOBODY = "nobody"
    ROUTE = "route"
    SLOW = "slow"
    SPLIT = "split"
    TCP = "tcp"
    VERSION = "version"


@dataclass(frozen=True, slots=True)
class Finding:
    """One line of the answer. `or_else` has other causes that look the same from this machine."""

    level: Level
    cause: Cause
    text: str
    or_else: tuple[Cause, ...] = ()


def wrong(cause: Cause, text: str, *or_else: Cause) -> Finding:
    """Something that keeps a node or a cluster from working."""
    return Finding(Level.WRONG, cause, text, or_else)


def note(cause: Cause, text: str) -> Finding:
    """Something to know, with which a cluster works."""
    return Finding(Level.NOTE, cause, text)


def good(cause: Cause, text: str) -> Finding:
    """Something that was looked at, and is well."""
    return Finding(Level.GOOD, cause, text)
