"""The guarantee of default jobs: no two runs of a shard overlap, provided that the `ASSUMPTIONS` hold.

Each assumption is judged from the true history, never from what the nodes believed. docs/jobs.md#safety
repeats their names, so change one only together with the manual.
"""

from collections.abc import Callable, Iterator
from itertools import pairwise

from sims.harness.runs import overlapping
from sims.jobs.network.bounds import retirement
from sims.jobs.network.cluster import NetworkCluster, Peer
from sims.jobs.network.overlaps import Overlap
from sims.jobs.network.starts import founders_of, is_misled, uninformed_runners
from sims.jobs.plain.bounds import held, reunion
from sims.jobs.plain.cluster import JobRun

MAX_STALL_PERIODS = 5
SAME_STEP = 1e-6
"""Seconds by which an exit precedes a cut at the same instant, which its closures still pass."""


def violations(cluster: NetworkCluster) -> list[Overlap]:
    """Return the overlaps that break the guarantee, because all of its assumptions held."""
    return [overlap for overlap in overlaps(cluster) if not broken_assumptions(overlap)]


def overlaps(cluster: NetworkCluster) -> Iterator[Overlap]:
    for work in cluster.case.jobs:
        for shard in range(work.count):
            for old, new in overlapping(cluster.runs_of(work, shard)):
                yield Overlap(cluster, old, new)


def broken_assumptions(overlap: Overlap) -> list[str]:
    return [name for name, holds in ASSUMPTIONS.items() if not holds(overlap)]


def _is_owner_prompt(overlap: Overlap) -> bool:
    """No stall of the old owner is long, and its longest stall and its cleanup fit in its `drain_timeout`.

    What happens after the new run's start cannot have caused the overlap.
    """
    old, stall = overlap.old, overlap.longest_stall
    config = overlap.cluster.case.config_of(old.host)
    cleanup = max(0.0, overlap.new.started - old.cancelled)
    return stall <= MAX_STALL_PERIODS * config.probe_period and stall + cleanup <= config.drain_timeout


def _is_start_informed(overlap: Overlap) -> bool:
    """Each new caller that has run the shard could learn of the workers, or the founding rule had to stop it.

    The rule cannot stop it in two cases, as seen from the caller or from a process whose word could reach it:

    - More than half of the listed hosts had lost their memory while they were cut off from the running
      workers, or looked empty: their ports were closed, or a firewall rejected the traffic.
    - Fewer than half were silent, and the cut-off owner's hold time exceeds the founder's own.

    If a listed host was silent throughout, neither excuses a run within the founder's hold time of its start.
    """
    return not any(
        is_misled(overlap, founder, caller)
        for caller in uninformed_runners(overlap)
        for founder in founders_of(overlap, caller)
    )


def _are_voters_stable(overlap: Overlap) -> bool:
    """No new hosts gave a side its majority, and no partition of over a minute turned into another."""
    cluster, old, new, since = overlap.cluster, overlap.old, overlap.new, overlap.since
    return not _has_new_hosts(cluster, old, new, since) and not _has_regrouped_late(cluster, new, since)


ASSUMPTIONS: dict[str, Callable[[Overlap], bool]] = {
    "prompt owner": _is_owner_prompt,
    "informed start": _is_start_informed,
    "stable voters": _are_voters_stable,
}


def _has_new_hosts(cluster: NetworkCluster, old: JobRun, new: JobRun, since: float) -> bool:
    """Return whether one owner's side had half of the hosts, apart from new ones on the other's side.

    A host that the owner could reach ever since its start is no such host, because both sides count it. Hosts
    that share an address count once.
    """
    began = new.started - held(cluster.case, new.work)
    for keeper, taker in (old, new), (new, old):
        side = cluster.links.side_of(keeper.host, began, new.started)
        others = cluster.links.side_of(taker.host, began, new.started)
        recent = [peer for peer in cluster.peers if peer.joined <= new.started and began <= peer.ended]
        added = {
            peer.host
            for peer in recent
            if peer.host in others
            and not cluster.links.were_linked(peer.host, keeper.host, peer.joined, new.started)
            and _is_new_voter(cluster, peer, keeper.host, since)
        }
        staying = {peer.host for peer in recent if new.started < peer.stopping} - added
        votes, voters = (
            set(map(cluster.public_host, hosts)) for hosts in (side & {peer.host for peer in recent}, staying)
        )
        if added and 2 * len(votes) >= len(voters):
            return True
    return False


def _is_new_voter(cluster: NetworkCluster, peer: Peer, observer: str, since: float) -> bool:
    """Return whether a process started during the faults, on a host that an observer may not have counted.

    A host stays a voter through a restart, unless the observer could see the exit or has retired its vote.
    """
    case, links = cluster.case, cluster.links
    if peer.joined < max(since - reunion(case), cluster.began):
        return False
    earlier = [one for one in cluster.peers if one.host == peer.host and one.joined < peer.joined]
    if not earlier:
        return True
    last = max(earlier, key=lambda one: one.stopping)
    was_never_met = peer.host not in links.side_of(observer, last.joined, min(last.ended, peer.joined))
    if was_never_met and last.joined > cluster.began and _is_new_voter(cluster, last, observer, since):
        return True
    if last.has_vanished:
        return peer.joined + reunion(case) - last.ended >= retirement(case)
    has_exited = last.stopping <= peer.joined + reunion(case)
    until = max(last.ended, peer.joined)
    return has_exited and peer.host in links.side_of(observer, last.stopping - SAME_STEP, until)


def _has_regrouped_late(cluster: NetworkCluster, new: JobRun, since: float) -> bool:
    """Return whether a further link was cut after two hosts had been apart for long enough to lose votes."""
    case, links = cluster.case, cluster.links
    apart_since: dict[str, float] = {}
    may_have_retired = False
    for ((start, end), cuts), (_, later) in pairwise(links.phases(since, new.started)):
        apart_since = {cut: apart_since.get(cut, start) for cut in cuts}
        longest = end - min(apart_since.values(), default=end)
        may_have_retired |= longest >= retirement(case)
        if may_have_retired and later - cuts:
            return True
    return False
