"""The documented situations in which a default job may run twice, each as narrow as the history allows.

The schedules have no paused machine, which the plain search covers, and no cleanup beyond `drain_timeout`.
"""

from __future__ import annotations

from itertools import pairwise

from sims.jobs.network.bounds import RETIRE_PERIODS
from sims.jobs.network.cluster import NetworkCluster, Peer
from sims.jobs.plain.bounds import held, reunion
from sims.jobs.plain.cluster import JobRun


def excuse(cluster: NetworkCluster, old: JobRun, new: JobRun) -> str | None:
    """Return the exception that allows two runs to overlap, if any."""
    # The effects of a fault last until the network has been whole for long enough to merge the sides.
    since = cluster.links.last_whole(new.started, reunion(cluster.case))
    if any(peer.is_worker and peer.host in cluster.case.outdated for peer in cluster.peers):
        return "outdated worker"
    if _follows_blind_start(cluster, new, since):
        return "start while cut off"
    if _has_new_hosts(cluster, old, new, since):
        return "new hosts"
    if _has_regrouped_late(cluster, new, since):
        return "late regrouping"
    return None


def _follows_blind_start(cluster: NetworkCluster, new: JobRun, since: float) -> bool:
    """Return whether a process that started while it was cut off has run the shard.

    Whoever has seen that run may succeed it, so the exception passes on to the shard's later runs.
    """
    blind = _blind_processes(cluster, since - reunion(cluster.case))
    runs = cluster.runs_of(new.work, new.shard)
    return any(run.member in blind and run.started <= new.started for run in runs)


def _blind_processes(cluster: NetworkCluster, since: float) -> list[Peer]:
    """Return the new processes that no informed worker, and no lasting seed, could tell of the others."""
    case, blind = cluster.case, list[Peer]()
    for peer in sorted(cluster.peers, key=lambda one: one.joined):
        if max(since, cluster.began) <= peer.joined:
            starts = [run.started for run in cluster.runs if run.member is peer]
            until = min([peer.joined + reunion(case), *starts])
            has_informant = any(
                other.joined < peer.joined
                and until < other.stopping
                and other not in blind
                and (other.is_worker or (other.born < cluster.began and other.host not in case.outdated))
                and cluster.links.were_linked(peer.host, other.host, peer.joined, until)
                for other in cluster.peers
            )
            if not has_informant:
                blind.append(peer)
    return blind


def _has_new_hosts(cluster: NetworkCluster, old: JobRun, new: JobRun, since: float) -> bool:
    """Return whether one owner's side had half of the hosts, apart from new ones on the other's side."""
    began = new.started - held(cluster.case, new.work)
    for keeper, taker in (old, new), (new, old):
        side = cluster.links.side_of(keeper.host, began, new.started)
        others = cluster.links.side_of(taker.host, began, new.started)
        recent = [peer for peer in cluster.peers if peer.joined <= new.started and began <= peer.ended]
        added = {
            peer.host
            for peer in recent
            if peer.host in others - {keeper.host} and _is_new_voter(cluster, peer, keeper.host, since)
        }
        voters = {peer.host for peer in recent if new.started < peer.stopping} - added
        if added and 2 * len(side & {peer.host for peer in recent}) >= len(voters):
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
    if last.has_vanished:
        return peer.joined + reunion(case) - last.ended >= RETIRE_PERIODS * case.config.probe_period
    has_exited = last.stopping <= peer.joined + reunion(case)
    until = max(last.ended, peer.joined)
    return has_exited and peer.host in links.side_of(observer, last.stopping, until)


def _has_regrouped_late(cluster: NetworkCluster, new: JobRun, since: float) -> bool:
    """Return whether a further link was cut after two hosts had been apart for long enough to lose votes."""
    case, links = cluster.case, cluster.links
    apart_since: dict[str, float] = {}
    may_have_retired = False
    for ((start, end), cuts), (_, later) in pairwise(links.phases(since, new.started)):
        apart_since = {cut: apart_since.get(cut, start) for cut in cuts}
        longest = end - min(apart_since.values(), default=end)
        may_have_retired |= longest >= RETIRE_PERIODS * case.config.probe_period
        if may_have_retired and later - cuts:
            return True
    return False
