"""The result of `ask`, and the target of `ask_owner`."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from uuid import UUID


@dataclass(frozen=True, slots=True)
class Replies:
    """The outcome of a call of `ask`. Each recipient's member id is in exactly one of the two dicts."""

    values: dict[str, Any]
    """What each handler returned."""
    failed: dict[str, str]
    """Why there is no value. The handler has run ("error"), will not run ("no handler", "busy",
    "unsupported"), or may have run or still run ("gone", "timeout").
    """
    details: dict[str, str] = field(default_factory=dict, compare=False)
    """Text for people about some failures: an exception's type, or a reply's size and the limit."""


@dataclass(frozen=True, slots=True)
class Target:
    """The shard or single job that a request of `ask_owner` is for. It runs on this member."""

    key: str
    """The job's key."""
    shard: int
    """0 for a single job."""
    shard_key: str | bytes | int | UUID | None
    """The key that selected the shard, if any, as it is in the `KeySet`. Without one, a UUID is text."""
    fencing_token: int
    """The token of the current run of the shard or named key."""
