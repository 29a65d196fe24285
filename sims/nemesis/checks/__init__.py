"""The guarantees. Each is a function whose docstring states it, and which yields its violations."""

from collections.abc import Callable, Iterator

from sims.nemesis.checks import jobs, membership, processes, quorum, requests, settling, ticks
from sims.nemesis.history import History, Violation

Check = Callable[[History], Iterator[Violation]]

UNTIMED: list[Check] = [
    membership.alternation,
    membership.group_order,
    membership.view_changes,
    membership.monotonic_views,
    membership.written_values,
    requests.at_most_once,
    requests.true_outcomes,
    requests.own_state,
]
"""These depend only on the order of events, so a stalled machine excuses no violation."""
TIMED: list[Check] = [
    membership.callback_order,
    membership.own_writes,
    membership.own_member,
    membership.left_stay_gone,
    membership.dead_stay_gone,
    membership.convergence,
    jobs.single_owner,
    quorum.runs_once,
    quorum.takeovers,
    jobs.majority_lease,
    jobs.token_order,
    jobs.drains,
    jobs.readiness,
    ticks.ticks_once,
    requests.timeouts,
    requests.handover,
    processes.stops,
    processes.no_errors,
    processes.no_warnings,
]
SETTLING: list[Check] = [
    settling.final_members,
    settling.final_events,
    settling.final_directories,
    settling.final_owners,
    settling.final_service,
    ticks.final_ticks,
]
"""These describe the end of a history, which lasts until they hold."""
CHECKS = UNTIMED + TIMED + SETTLING
