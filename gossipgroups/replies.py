"""The result of `ask`."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True)
class Replies:
    """The outcome of a call of `ask`. Each recipient's member id is in exactly one of the two dicts."""

    values: dict[str, Any]
    """What each handler returned."""
    failed: dict[str, str]
    """Why there is no value. The handler has run ("error"), will not run ("no handler", "busy",
    "unsupported"), or may have run or still run ("gone", "timeout").
    """
