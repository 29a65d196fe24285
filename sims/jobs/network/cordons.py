"""Checks that a cordon holds, and that a lifted one stays lifted.

The checks assume what the promise "cordons" draws: one order at a time, and a majority that always remembers.
"""

from collections.abc import Iterator
from math import inf

from sims.jobs.network.cluster import NetworkCluster
from sims.jobs.network.orders import Order
from sims.jobs.plain.bounds import handover, reunion
from sims.jobs.plain.cluster import JobRun
from sims.jobs.readings import Reading


def measure_cordons(cluster: NetworkCluster) -> Iterator[Reading]:
    confirmed = [order for order in cluster.orders if order.confirmed < inf]
    cordons = [order for order in confirmed if order.step.is_set]
    lifts = [order for order in confirmed if not order.step.is_set]
    violations: dict[str, list[object]] = {
        "refusals": [(order, order.refusal) for order in cluster.orders if _is_wrong_refusal(cluster, order)],
        "early success": [(order, run) for order in cordons for run in _left_by_command(cluster, order)],
        "cordon": [(order, run) for order in cordons for run in _runs_despite(cluster, order)],
        "uncordon": [(order, time) for order in lifts for time in _times_cordoned_despite(cluster, order)],
    }
    for measure, found in violations.items():
        yield Reading(measure, len(found), 0, found[:1])


def _is_wrong_refusal(cluster: NetworkCluster, order: Order) -> bool:
    """An order must succeed if the network is whole, and its process may take its time."""
    margin = reunion(cluster.case)
    is_whole = _is_whole(cluster, order.given - margin, order.given + margin)
    return order.confirmed == inf and is_whole


def _left_by_command(cluster: NetworkCluster, order: Order) -> list[JobRun]:
    """The command succeeds only when the work has gone, whereas a call does not wait for that."""
    runs = (run for run in cluster.runs if run.host == order.step.host and order.step.is_command)
    return [run for run in runs if run.started < order.confirmed < run.ended]


def _runs_despite(cluster: NetworkCluster, order: Order) -> list[JobRun]:
    """Return the runs that went on, or began, after the host had had the time to learn of its cordon."""
    host = order.step.host
    began, ended = _known_from(cluster, order), _next_order(cluster, order)
    if not order.step.is_command:  # a call names the address
        ended = min([ended, *(time for time, one in cluster.moves if one == host and order.given < time)])
    runs = (run for run in cluster.runs if run.host == host)
    return [run for run in runs if max(began, run.started) < min(ended, run.cancelled, run.ended)]


def _times_cordoned_despite(cluster: NetworkCluster, order: Order) -> list[float]:
    """A process that has just started, or has been away, may briefly believe a cordon that was lifted."""
    began, ended, margin = order.confirmed, _next_order(cluster, order), reunion(cluster.case)
    times = (time for time, host in cluster.seen_cordoned if host == order.step.host)
    return [
        time for time in times if began + margin < time < ended and _is_whole(cluster, time - margin, time)
    ]


def _known_from(cluster: NetworkCluster, order: Order) -> float:
    """Return when a host has cancelled its runs. One that was away learns of the cordon on its return."""
    case, due = cluster.case, order.confirmed + handover(cluster.case)
    if _is_whole(cluster, order.given - reunion(case), due):
        return due
    whole = ((start, end) for (start, end), cuts in cluster.links.phases(order.given) if not cuts)
    met = (max(start, order.confirmed) + reunion(case) for start, end in whole if end - start > reunion(case))
    return next(met)


def _next_order(cluster: NetworkCluster, order: Order) -> float:
    times = (one.given for one in cluster.orders if one.step.host == order.step.host)
    return min((time for time in times if time > order.given), default=cluster.ended)


def _is_whole(cluster: NetworkCluster, began: float, ended: float) -> bool:
    return not any(cuts for _, cuts in cluster.links.phases(began, ended))
