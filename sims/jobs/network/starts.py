"""Judges from the true history what a new caller could know, and whether the listed hosts misled it."""

from collections.abc import Collection
from math import inf

from sims.jobs.network.bounds import LOOKUP_INTERVAL, hold_time, time_to_be_found
from sims.jobs.network.cluster import NetworkCluster, Peer
from sims.jobs.network.overlaps import Overlap
from sims.jobs.plain.bounds import reunion

LONG_STALL = 1.0
"""Seconds. A process with longer stalls needs one for each step of a contact."""


def uninformed_runners(overlap: Overlap) -> list[Peer]:
    """Return the uninformed new callers that had run the shard when the overlap began.

    Whoever has seen the run of such a process may succeed it, so it accounts for later overlaps too.
    """
    cluster, new = overlap.cluster, overlap.new
    runners = [run.member for run in cluster.runs_of(new.work, new.shard) if run.started <= new.started]
    return [peer for peer in uninformed_callers(overlap) if peer in runners]


def uninformed_callers(overlap: Overlap) -> list[Peer]:
    """Return the new callers that no informed caller, and no lasting seed, could tell of the others."""
    cluster, uninformed = overlap.cluster, list[Peer]()
    for peer in sorted(cluster.peers, key=lambda one: one.first_call):
        if _fault_began(overlap) <= peer.first_call <= cluster.ended:
            until = min(peer.first_call + reunion(cluster.case), cluster.first_run_of(peer))
            # A process that was founded before its call runs at once, even if a link has only just returned.
            since = min(peer.first_call, max(peer.born, until - time_to_be_found(cluster.case)))
            has_informant = any(
                _knows_workers(cluster, other, peer.first_call)
                and until < other.stopping
                and other not in uninformed
                and _was_in_reach(cluster, other.host, peer.host, since, until)
                for other in cluster.peers
            )
            if not has_informant:
                uninformed.append(peer)
    return uninformed


def founders_of(overlap: Overlap, caller: Peer) -> list[Peer]:
    """Return the caller, and the processes whose word could have reached it before its first run.

    One that had called before the fault is left out, because it no longer counts the listed hosts.
    """
    cluster, began = overlap.cluster, _fault_began(overlap)
    founders, until = [caller], cluster.first_run_of(caller)
    for listener in founders:  # which grows, because the word is passed on
        since = max(listener.born, began)
        side = cluster.links.side_of(listener.host, since, min(listener.ended, until))
        met = (one for one in cluster.peers if one.host in side and one.born < until and since < one.ended)
        founders += [peer for peer in met if peer.first_call >= began and peer not in founders]
    return founders


def is_misled(overlap: Overlap, founder: Peer, caller: Peer) -> bool:
    """Return whether the founding rule makes no promise for what a founder met before a caller's first run.

    Hosts that share an address count once. Each counts if it was so at any time, because what a founder has
    seen of a host outlasts the next change.
    """
    cluster, case = overlap.cluster, overlap.cluster.case
    started = cluster.first_run_of(caller)
    began, until = max(founder.born, _fault_began(overlap)), min(founder.ended, started)
    owners = {overlap.old.host, overlap.new.host} - {caller.host}
    keepers = [peer for peer in cluster.peers if _keeps_memory(cluster, peer, owners, started)]
    if not any(peer.first_call < overlap.since for peer in cluster.peers):
        keepers = []  # without a job, no process has watched another
    responsive, blank = set[str](), set[str]()
    for time in cluster.changes(founder.born, until):
        unresolved = cluster.unresolved(founder.host, time) - {founder.host}
        rejecting = cluster.rejecting(founder.host, time) - unresolved
        reached = cluster.reached(founder.host, time) - unresolved
        remembering = {peer.host for peer in keepers if peer.born <= time < peer.stopping}
        responsive |= set(map(cluster.public_host, rejecting | reached))
        if time >= began:
            blank |= set(map(cluster.public_host, rejecting | (reached - remembering)))

    hold = hold_time(case, founder.host)
    has_slower_owner = any(
        hold_time(case, host) > hold and not cluster.links.were_linked(host, founder.host, began, until)
        for host in owners
    )
    for listed in {cluster.listed_at(time) for time in cluster.changes(began, until)}:
        silent = listed - responsive
        has_waited = not silent or started >= founder.born + hold
        is_most_blank = 2 * len(listed & blank) > len(listed)
        if has_waited and (is_most_blank or (has_slower_owner and 2 * len(silent) < len(listed))):
            return True
    return False


def _fault_began(overlap: Overlap) -> float:
    """A process that starts just before the first cut may not have met the others."""
    cluster = overlap.cluster
    return max(overlap.since - reunion(cluster.case), cluster.began)


def _was_in_reach(cluster: NetworkCluster, host: str, founder_host: str, since: float, until: float) -> bool:
    """Return whether a host could contact a founder. Stalls that take most of the wait prevent that."""
    stalls = cluster.episodes_of(host, ["stall"])
    long_stalls = (one for one in stalls if one.ended - one.began > LONG_STALL)
    stalled = sum(max(0.0, min(one.ended, until) - max(one.began, since)) for one in long_stalls)
    is_awake = stalled <= time_to_be_found(cluster.case) / 2
    are_strangers = _are_strangers(cluster, host, founder_host, since, until)
    return is_awake and not are_strangers and cluster.links.were_linked(founder_host, host, since, until)


def _are_strangers(cluster: NetworkCluster, host: str, founder_host: str, since: float, until: float) -> bool:
    """Return whether neither host may have known the address of the other, which is as good as a cut."""
    has_failed = cluster.resolvers.has_failed
    moves = (time for time, one in cluster.moves if one == founder_host and time <= until)
    has_just_moved = any(time > since - LOOKUP_INTERVAL for time in moves)
    misses_founder = has_just_moved or has_failed(host, founder_host, -inf, until)
    is_listed = cluster.public_host(host) in cluster.listed_at(until)
    misses_host = not is_listed or has_failed(founder_host, host, since, until)
    return host != founder_host and misses_founder and misses_host


def _knows_workers(cluster: NetworkCluster, peer: Peer, time: float) -> bool:
    """Return whether a process had called by this time, or was the seed of a caller before the faults."""
    had_caller = any(other.first_call < cluster.began for other in cluster.peers)
    return peer.first_call < time or (peer.is_seed and peer.born < cluster.began and had_caller)


def _keeps_memory(cluster: NetworkCluster, peer: Peer, owners: Collection[str], until: float) -> bool:
    """Return whether a seed or a caller was not cut off from these hosts at its start."""
    found_by = peer.born + time_to_be_found(cluster.case)
    was_found = all(_was_in_reach(cluster, host, peer.host, peer.born, found_by) for host in owners)
    return (peer.is_seed or peer.first_call < until) and (peer.born < cluster.began or was_found)
