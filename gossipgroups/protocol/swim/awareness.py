"""Awareness: Lifeguard's local health multiplier (section IV.A).

The score is a saturating counter that falls on successful probes and rises on evidence that the local node is
slow. Probe intervals and timeouts are multiplied by `1 + score`.

The score runs from 0 to `Config.awareness_limit`. A successful periodic probe subtracts 1. A periodic probe
that fails silently adds 1 per relay that sent no nack, or 1 if there were no relays. Each refutation adds 1,
as does each stall that is longer than `Config.probe_timeout`.
"""

PROBE_ANSWERED = -1
PROBE_UNANSWERED = 1
NACK_MISSED = 1
REFUTED = 1
STALLED = 1
"""Score delta for each kind of evidence."""


class Awareness:
    """The local health score of one node."""

    def __init__(self, limit: int) -> None:
        self.score: int = 0
        self._limit = limit

    def note(self, delta: int) -> None:
        """Add `delta` to the score, saturating at 0 and at the limit."""
        self.score = min(self._limit, max(0, self.score + delta))

    @property
    def stretch(self) -> int:
        """The multiplier for this node's probe intervals and timeouts."""
        return 1 + self.score
