"""Finds out whether nodes are alive that hold the member ids which this node wants."""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.probe import Purpose

StartProbe = Callable[[NodeId, Purpose, float], None]
"""Starts a probe of a node at a time. The result may be there at once."""


class HolderChecks:
    """The checks that are made for one purpose. `probe` starts them, and `answered` gets the results."""

    def __init__(self, probe: StartProbe, purpose: Purpose) -> None:
        self._probe = probe
        self._purpose = purpose
        self._answers: dict[NodeId, bool | None] = {}

    def ask(self, holder: NodeId, now: float) -> bool | None:
        """Returns whether a node has answered its probe, or `None` while it may still answer."""
        if holder not in self._answers:
            self._answers[holder] = None
            self._probe(holder, self._purpose, now)
        return self._answers[holder]

    def answered(self, holder: NodeId, is_alive: bool) -> None:
        """Note the result of a probe, if `ask` has started it."""
        if holder in self._answers:
            self._answers[holder] = is_alive

    def turn_ended(self) -> None:
        """Forget the answers: a node that was alive in this turn may be dead in the next."""
        if self._answers:
            self._answers = {holder: None for holder, answer in self._answers.items() if answer is None}
