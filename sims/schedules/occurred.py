"""Coverage requirements for an exploration campaign.

`sims.explore` fails if a listed fault, status or event never occurs, because it would be untested.
"""

from collections import Counter

from sims.schedules.attacker import ATTACKS
from sims.schedules.faults import FAULTS
from sims.schedules.operations import OPERATIONS
from sims.schedules.steps import CHURNS, ENDINGS

INSIDERS = ("twin", "other version", "clock ahead", "flood", "load")
DISTINCT_CUTS = 50
"""Minimum number of distinct partitions in a campaign of at least `SEEDS_FOR_CUTS` seeds."""
SEEDS_FOR_CUTS = 1000

MUST_OCCUR: dict[str, tuple[str, ...]] = {
    "operation": (*OPERATIONS, "member taken over"),
    "hosted": ("hosted join", "hosted update", "hosted leave", "member expired", "turn with a batched flood"),
    "process": (
        *(name for name in FAULTS if name not in ("skew", "jump", *INSIDERS)),
        *("quick", "stopped, told", "stopped, not told", "stalls", "port refused", "overflow"),
    ),
    "deployment": ("stop in download", "crash in download", "turn with held changes", "start checked"),
    "past": ("visitor departed", "visitor lost", "remote query"),
    "clock": ("skew", "jump forward", "jump back"),
    "network": (
        *("latency constant", "latency uniform", "latency exponential", "latency lognormal"),
        *("latency recorded", "condition of egress", "condition of ingress"),
        *("cut one way", "cut both ways", "mend", "partition in 2", "partition in 3", "heal"),
    ),
    "datagram": (
        *("lost", "duplicated", "reordered", "overtaken", "cut", "no room", "too large"),
        *("lost in flight", "repeated in flight"),
    ),
    "stranger": (*ATTACKS, "stranger answered", "brought by a stranger"),
    "insider": (*INSIDERS, "twin taken in"),
    "refused": (
        *("refused: replayed", "refused: elsewhere", "refused: unproved", "refused: for another"),
        *("refused: own datagram", "refused: version", "refused: forged", "refused: unknown key"),
        *("refused: not sealed", "refused: sealed", "refused: cluster or checksum", "refused: size"),
    ),
    "status": (
        *("status alive", "status suspect", "status dead", "status left", "status dead to alive"),
        *("refutations", "repairs", "batches", "forgotten"),
    ),
    "join": ("join owed at rest", "member taken out by another", "member id of two processes"),
    "message": (
        *("ask answered", "ask error", "ask no handler", "ask busy", "ask gone", "ask timeout"),
        *("ask retries", "ask answered without faults"),
    ),
    "settled": ("settled group", "settled root", "settled whole"),
    "event": (
        *("NodeJoined", "NodeSuspected", "NodeFailed", "NodeLeft"),
        *("GroupCreated", "GroupCreated unconverged", "GroupDeleted", "MemberCapabilitiesUpdated"),
        *("MemberJoinedGroup", "MemberJoinedGroup unconverged"),
        *("MemberLeftGroup", "MemberLeftGroup unconverged", "left", "failed", "deleted"),
    ),
    "outcome": (
        *("done", "done unconverged", "GroupAlreadyExists", "GroupNotCreated", "GroupNotEmpty"),
        *("MemberAlreadyJoined", "MemberNotJoined"),
    ),
}
"""The tally keys that must be non-zero, by category."""

MUST_OCCUR_IN_FLEETS: dict[str, tuple[str, ...]] = {
    "process": ("replace", "seed replaced", *ENDINGS, "pause", "busy", "suspend", "resume"),
    "past": ("visitor departed", "visitor lost"),
    "network": ("stale lookup", "partition in 2", "heal", "lost"),
    "status": ("status suspect", "status dead", "status left", "status dead to alive", "forgotten"),
    "group": (
        *(f"churn of {kind}" for kind in CHURNS),
        "quiet group checked",
        "settled epoch",
        "GroupDeleted",
    ),
}


def never_occurred(tally: Counter[str], required: dict[str, tuple[str, ...]] = MUST_OCCUR) -> list[str]:
    """Return the required tally keys that were never counted."""
    return [name for names in required.values() for name in names if not tally[name]]
