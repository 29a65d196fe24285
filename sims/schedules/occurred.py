"""What must occur when many schedules run.

If a fault, a status or an event never occurs, the schedules do not test it. `sims.explore` then fails.
"""

from __future__ import annotations

from collections import Counter

from sims.schedules.attacker import ATTACKS
from sims.schedules.faults import FAULTS
from sims.schedules.operations import OPERATIONS

INSIDERS = ("twin", "other version", "clock ahead", "flood", "load")
DISTINCT_CUTS = 50
"""How many different partitions must occur when `SEEDS_FOR_CUTS` seeds or more are explored."""
SEEDS_FOR_CUTS = 1000

MUST_OCCUR: dict[str, tuple[str, ...]] = {
    "operation": (*OPERATIONS, "member taken over"),
    "process": (
        *(what for what in FAULTS if what not in ("skew", "jump", *INSIDERS)),
        *("quick", "stopped, told", "stopped, not told", "stalls", "port refused", "overflow"),
    ),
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
"""All that must occur, by class. The names are those under which it is counted."""


def never_occurred(tally: Counter[str]) -> list[str]:
    """What must occur, but has not."""
    return [what for whats in MUST_OCCUR.values() for what in whats if not tally[what]]
