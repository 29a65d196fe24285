"""Liveness checks of nodes that own a contested member id."""

from __future__ import annotations

from collections.abc import Callable

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.probe import Purpose

StartProbe = Callable[[NodeId, Purpose, float], None]
"""Starts a probe, given the target, purpose and current time. It may complete synchronously."""


class HolderChecks:
    """Tracks liveness probes of member id owners. `probe` starts them, and `answered` records the results."""

    def __init__(self, probe: StartProbe, purpose: Purpose) -> None:
        self._probe = probe
        self._purpose = purpose
        self._results: dict[NodeId, bool | None] = {}

    def check(self, holder: NodeId, now: float) -> bool | None:
        """Return whether the owner acked its probe, or `None` while the probe is pending."""
        if holder not in self._results:
            self._results[holder] = None
            self._probe(holder, self._purpose, now)
        return self._results[holder]

    def answered(self, holder: NodeId, is_alive: bool) -> None:
        """Record the result of a probe started by `check`."""
        if holder in self._results:
            self._results[holder] = is_alive

    def turn_ended(self) -> None:
        """Discard completed results, because they may be stale by the next turn."""
        if self._results:
            self._results = {holder: None for holder, result in self._results.items() if result is None}
