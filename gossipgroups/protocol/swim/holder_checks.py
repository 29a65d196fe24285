"""Liveness checks of nodes that own a contested member id."""

from collections.abc import Callable
from math import inf

from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.probe import Purpose

StartProbe = Callable[[NodeId, Purpose, float], None]
"""Starts a probe, given the target, purpose and current time. It may complete synchronously."""


class HolderChecks:
    """Tracks liveness probes of member id owners. `probe` starts them, and `answered` records the results."""

    def __init__(self, probe: StartProbe, purpose: Purpose) -> None:
        self._probe = probe
        self._purpose = purpose
        self._probed: set[NodeId] = set()
        self._results: dict[NodeId, tuple[bool, float]] = {}
        """Whether each owner acked, and the last request for which that is recent enough."""

    def check(self, holder: NodeId, now: float, request: int = 0) -> bool | None:
        """Return whether the owner acked a probe that ended after the request, or `None` until one has."""
        if holder not in self._probed and self._result(holder, request) is None:
            self._probed.add(holder)
            self._probe(holder, self._purpose, now)
        return self._result(holder, request)

    def _result(self, holder: NodeId, request: int) -> bool | None:
        is_alive, last = self._results.get(holder, (None, inf))
        return is_alive if request <= last else None

    def answered(self, holder: NodeId, is_alive: bool) -> None:
        """Record the result of a probe started by `check`."""
        if holder in self._probed:
            self._probed.remove(holder)
            self._results[holder] = is_alive, inf

    def turn_ended(self, waiting: range = range(0)) -> None:
        """Keep the acks for the requests that are `waiting`. A silent owner may be back by the next turn."""
        if self._results:
            self._results = {
                holder: (is_alive, min(last, waiting[-1]))
                for holder, (is_alive, last) in self._results.items()
                if is_alive and waiting and last >= waiting[0]
            }
