"""Node status.

Within one incarnation, the highest status wins: alive < suspect < dead < left (SWIM, DSN 2002, section 4.2,
extended with `left`). Returning to a lower status requires a higher incarnation, which only the node itself
can issue.
"""

from enum import IntEnum


class Status(IntEnum):
    """A node's status as seen by a peer: `ALIVE`, `SUSPECT`, `DEAD` or `LEFT`.

    `str(status)` is the name in lower case. Within one incarnation, the higher value wins. See
    docs/concepts.md#failure-detection.
    """

    live: bool
    """Whether a node with this status belongs to the live set, meaning that it is alive or suspect."""

    ALIVE = 0
    SUSPECT = 1
    DEAD = 2
    LEFT = 3

    def __str__(self) -> str:
        """Return the name in lower case, as on the command line."""
        return self.name.lower()


for _status in Status:
    # A property is too slow for this hot path, and mypyc cannot compile an enum with `__init__`.
    _status.live = _status < Status.DEAD
