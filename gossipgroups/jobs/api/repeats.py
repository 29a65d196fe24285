"""Chooses the exceptions that are logged in full, so that an outage does not bury the log in tracebacks."""

from collections.abc import Hashable
from traceback import walk_tb

EXAMPLES = 3
WINDOW = 60.0
"""Of the shards or keys that raise alike within this many seconds, the first `EXAMPLES` are logged."""


class Repeats:
    """The recent exceptions of one call. Threads may race, which at worst logs a few more."""

    def __init__(self) -> None:
        self._since = 0.0
        self._examples: dict[tuple[object, ...], set[Hashable]] = {}

    def is_example(self, error: BaseException, part: Hashable, now: float) -> bool:
        """Return whether to log an exception of a shard or key. Another class or place is another fault."""
        if now >= self._since + WINDOW:
            self._since, self._examples = now, {}
        place = tuple((frame.f_code.co_filename, line) for frame, line in walk_tb(error.__traceback__))
        parts = self._examples.setdefault((type(error), place), set())
        if len(parts) < EXAMPLES:
            parts.add(part)
        return part in parts
