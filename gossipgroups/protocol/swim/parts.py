"""Failure detector features that can be disabled for ablation experiments.

Disabling all of them gives SWIM with suspicion (Das, Gupta & Motivala 2002, section 4), provided that the
config also disables the rest of Lifeguard: `awareness_limit=0`, `confirmations=0`, and an unlimited
`stall_tolerance` and `silent_timeout`.
"""

from enum import Enum, auto


class Part(Enum):
    """An optional feature of the failure detector."""

    EVEN_PROBES = auto()
    """Probe each node once per period at even intervals, instead of by shuffled round-robin (SWIM, section
    4.3)."""
    CORROBORATION = auto()
    """Have a few recipients of an accusation probe the suspect immediately."""
    DOUBT = auto()
    """Verify a death report with a ping before accepting it."""
    BUDDY = auto()
    """Piggyback the accusation on pings to a suspect (Lifeguard's buddy system, section IV.C)."""
    EXTRA_PROBES = auto()
    """Probe a node that delays convergence or whose suspicion is ending, and send mass probes."""
    MINIMUM_SUSPICION = auto()
    """Let `Config.silent_timeout` lengthen Lifeguard's suspicion timeout, and not only shorten it."""
