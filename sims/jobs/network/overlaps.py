"""Describes two concurrent runs of a shard, and the hazards of the real world that were present."""

from dataclasses import dataclass
from functools import cached_property

from sims.jobs.network.cases import Unplug
from sims.jobs.network.cluster import NetworkCluster, Peer
from sims.jobs.plain.bounds import LEASE_PERIODS, reunion
from sims.jobs.plain.cluster import JobRun


@dataclass(repr=False)
class Overlap:
    """`new` started before `old` had ended."""

    cluster: NetworkCluster
    old: JobRun
    new: JobRun

    def __repr__(self) -> str:
        return f"{self.old} and {self.new}, with {', '.join(self.hazards) or 'no hazard'}"

    @cached_property
    def since(self) -> float:
        """When the fault began. Its effects last until the network has been whole for a reunion."""
        return self.cluster.links.last_whole(self.new.started, reunion(self.cluster.case))

    @cached_property
    def longest_stall(self) -> float:
        """The old owner's longest stall while its lease and cleanup were due, up to the new run's start."""
        config = self.cluster.case.config_of(self.old.host)
        began = self.new.started - LEASE_PERIODS * config.probe_period - config.drain_timeout
        stalls = self.cluster.episodes_of(self.old.host, ["stall"])
        relevant = (stall for stall in stalls if began < stall.ended and stall.began < self.new.started)
        return max((min(stall.ended, self.new.started) - stall.began for stall in relevant), default=0.0)

    @cached_property
    def hazards(self) -> list[str]:
        """The names of the hazards that were present."""
        case, old, new = self.cluster.case, self.old, self.new
        owners = [peer for peer in self.cluster.peers if peer is old.member or peer is new.member]
        later_calls = [began for peer in owners for began in peer.calls[1:]]
        is_present = {
            "stalls": self.longest_stall > 0,
            "shared address": self._was_address_divided(),
            "closed port": self._may_fake_exit(),
            "mixed settings": case.config_of(old.host) != case.config_of(new.host),
            "late call": any(self.since <= began <= new.started for began in later_calls),
            "resolver errors": any(self.cluster.unresolved(peer.host, new.started) for peer in owners),
            "lost address": any(Unplug(peer.host) in case.steps for peer in owners),
        }
        return [hazard for hazard in is_present if is_present[hazard]]

    @cached_property
    def _present(self) -> list[Peer]:
        """The processes that were up at some time of the fault."""
        peers = self.cluster.peers
        return [peer for peer in peers if peer.born <= self.new.started and self.since <= peer.ended]

    def _was_address_divided(self) -> bool:
        """Return whether a host was cut off from another host with the same address."""
        case, links = self.cluster.case, self.cluster.links
        return any(
            not links.were_linked(host, other, self.since, self.new.started)
            for host in case.machines
            for other in case.hosts_at_address_of(host)
        )

    def _may_fake_exit(self) -> bool:
        """Return whether a port of the old owner's host looked closed to another host while the owner ran."""
        cluster, host = self.cluster, self.old.host
        phases = cluster.rejections.phases(self.since, self.new.started)
        was_rejected = any(host in cut for _, cuts in phases for cut in cuts)
        has_crash = any(peer.host == host and peer.ended <= self.new.started for peer in self._present)
        return was_rejected or (has_crash and bool(cluster.case.machine(host).tcp))
