"""What a `Share` promises, in the terms of `plain.bounds`. Times are in seconds."""

from math import ceil

from sims.jobs.plain import bounds as plain
from sims.jobs.plain.bounds import MAX_HOLD, handover, promise
from sims.jobs.plain.cases import Work
from sims.jobs.share.cases import Drain, ShareCase

MOVE_TIME = 300.0
START_DELAY = 0.5
"""How long the end of a load may remain unpublished."""
READINESS_PERIOD = 0.25
"""How often the search reads `is_ready`."""


def deadline(drain: Drain) -> float:
    return drain.wait + MOVE_TIME if drain.deadline is None else drain.deadline


def drained(case: ShareCase, drain: Drain) -> float:
    """How long a drain may take while its process runs. One gossip interval covers the turns of the loops."""
    return deadline(drain) + case.cleanup + case.config.gossip_interval


def moving(case: ShareCase, work: Work) -> float:
    """How long it takes to finish the current moves, and then to move every shard, `max_moves` at a time."""
    rounds = 1 + ceil(work.count / (case.max_moves or work.count))
    return rounds * (case.cleanup + handover(case) + case.load + START_DELAY)


def formation(case: ShareCase, work: Work) -> float:
    """The first member may have taken every shard."""
    return plain.formation(case, work) + moving(case, work)


def balance(case: ShareCase, work: Work) -> float:
    """How long after the last fault or change the shares may take to match the weights, and to load.

    Each drain can lengthen a replacement's probation by one step.
    """
    probation = min(4 ** (len(case.drains) - 1), MAX_HOLD) if case.drains else 0
    return plain.balance(case, work) + probation + formation(case, work)


def settled(case: ShareCase) -> float:
    """The same for all jobs, and until the readiness of their members has been read."""
    return max(balance(case, work) for work in case.jobs) + READINESS_PERIOD


def idle(case: ShareCase, work: Work) -> float:
    """Each change can waste a handover. The load, `max_moves` and `wait` must not delay a takeover."""
    return plain.idle(case, work) + len(case.changes) * handover(case) + bool(case.drains) * promise(work)


def moves(case: ShareCase) -> int:
    """How many shards of a job may be down at once without a fault.

    Members that agree on the queue share `max_moves`. Each change that is still spreading adds a version of
    the queue. The version before the first change is empty.
    """
    times = case.changes
    spreading = max(
        (sum(0 <= time - other <= handover(case) for other in times) for time in times), default=0
    )
    return (case.max_moves or 0) * min(len(times), 1 + spreading)
