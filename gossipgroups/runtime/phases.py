"""The phases through which a node's driver passes on its way to a stop."""

from enum import IntEnum, auto


class Phase(IntEnum):
    """A driver only moves downwards in this table, and may skip phases.

    | phase     | begins when                             | jobs      | groups  | cluster |
    |-----------|-----------------------------------------|-----------|---------|---------|
    | RUNNING   | the socket is open                      | may start | joined  | member  |
    | DRAINING  | a drain or a stop is requested          | cancelled | joined  | member  |
    | LINGERING | a stop's drain has left runs unfinished | claimed   | leaving | member  |
    | LEAVING   | a stop has nothing left to wait for     | released  | leaving | leaving |
    | CLOSED    | the leave has spread, or its time is up | released  | gone    | gone    |
    """

    RUNNING = auto()
    DRAINING = auto()
    LINGERING = auto()
    LEAVING = auto()
    CLOSED = auto()
