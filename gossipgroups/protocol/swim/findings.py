"""Reasons for node status changes, collected on demand for logging. They do not affect the protocol."""

from collections.abc import Callable
from typing import NamedTuple

from gossipgroups.protocol.registers import NodeRegister


class StatusFinding(NamedTuple):
    """The reason for a node's status."""

    node: NodeRegister
    why: str
    by: tuple[str, ...] = ()
    """Names of the nodes that detected or reported the change."""


class Findings:
    """A buffer of findings waiting to be logged."""

    def __init__(self) -> None:
        self.are_wanted: Callable[[], bool] = _never
        self.found: list[StatusFinding] = []

    def take(self) -> list[StatusFinding]:
        """Return the findings since the last call, in order."""
        found, self.found = self.found, []
        return found


def _never() -> bool:
    return False
