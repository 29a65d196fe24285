"""Probes many peers concurrently when most of the cluster seems to be gone.

After a mass failure, or on the small side of a partition, a node's relays are gone too. Lifeguard takes their
silence for a local fault and slows the node down, so that it would find the dead one at a time, many periods
apart.

A mass probe pings a batch of peers. If most stay silent, those that acked serve as relays for the rest. A
peer is accused only after a nack, which shows that a second node cannot reach it either. A node whose own
network is at fault gets acks or nothing from its relays, and so accuses no peer.

Once most peers are suspects, mass probes repeat until none is left. The few survivors must all confirm, and
must keep hearing each other for silence to count (`connectivity.py`). They also exchange their accusations
directly, because gossip is mostly spent on the dead. Heavy loss looks similar, and mass probes would add to
it, but it differs in that suspects refute.

**Who is probed.** A mass probe pings up to `MASS_PROBE_SIZE` peers that the node has not accused, and those
that ack are the *responders*. The node compares two counts: the responders plus itself, and the silent
targets plus the suspects that it had already accused. If the first count is lower, it probes each silent
target again, with one responder as the relay. Other peers do not count, however large the cluster is.

**When.** Busy suspects do not count. A node starts a mass probe:

1. at once, after two consecutive periodic probes have failed, if no relay replied or most nodes are suspects;
2. when it has two or more suspects, and either a probe got nacks from fewer than half of its relays or the
   last mass probe accused a peer;
3. repeatedly, from when most nodes are suspects until no suspect is left or a suspect refutes. These mass
   probes always use relays, and send the node's accusations to `KEPT_RESPONDERS` earlier responders.

Heavy loss must not cause mass probes, so rules 2 and 3 wait until one probe period after the first suspicion,
and until `QUIET_PERIODS` after any refutation. After that wait, a mass probe also ignores awareness. Mass
probes under these two rules are at least half of `capped_silent_timeout` apart.
"""

from collections.abc import Mapping
from math import inf

from gossipgroups.config import Config
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.ids import NodeId, Random
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.probe import Probe, Purpose
from gossipgroups.protocol.swim.suspicion import Suspicion, capped_silent_timeout
from gossipgroups.protocol.wire.codec import pack_section
from gossipgroups.protocol.wire.messages import Accusation, Accusations
from gossipgroups.protocol.wire.outbox import Outbox

MASS_PROBE_SIZE = 32
"""Maximum number of peers in a mass probe, and of accusations that it sends to a responder."""
FAILURES_BEFORE_MASS_PROBE = 2
"""Consecutive failed periodic probes that start a mass probe even while suspects refute."""
SUSPECTS_BEFORE_MASS_PROBE = 2
"""Concurrent suspects from which one failed probe is enough."""
QUIET_PERIODS = 2
"""Probe periods without a refutation that early and repeated mass probes require."""
KEPT_RESPONDERS = 3
"""Responders that the next mass probe includes, because a random batch may contain no survivor."""


class MassProbe:
    """Decides when one node starts a mass probe, and holds the responders of its latest mass probe."""

    def __init__(
        self,
        me: NodeId,
        replica: Replica,
        live: LiveSet,
        suspicions: Mapping[NodeId, Suspicion],
        outbox: Outbox,
        config: Config,
        random: Random,
    ) -> None:
        self.is_enabled: bool = True
        self.failures: int = 0
        """Consecutive periodic probes that failed."""
        self._me = me
        self._replica = replica
        self._live = live
        self._suspicions = suspicions
        self._outbox = outbox
        self._config = config
        self._random = random
        self._responders: list[NodeId] = []
        self._size = 0
        """The latest mass probe's targets, plus the peers that it skipped as already accused."""
        self._is_wanted = False
        """Whether a probe since the last mass probe has suggested that more peers are gone."""
        self._is_urgent = False
        """Whether periodic probes keep failing, which starts a mass probe without delay."""
        self._is_repeating = False
        self._repeat_at = self._quiet_at = -inf

    def failed(self, probe: Probe) -> None:
        """Record a probe that timed out."""
        if probe.purpose is Purpose.MASS_PROBE:
            self._is_wanted |= bool(probe.nacked)  # the next batch may find more
        else:
            self._is_wanted |= 2 * len(probe.nacked) < len(probe.asked)
        if probe.purpose is Purpose.ROUND and self.failures >= FAILURES_BEFORE_MASS_PROBE:
            self._is_urgent |= bool(probe.asked and not probe.nacked) or self._are_most_silent()

    def suspicion_began(self, now: float) -> None:
        """Give the first suspects a period to refute, because heavy loss may have just begun."""
        if self._live.silent == 1:
            self._quiet_at = max(self._quiet_at, now + self._config.probe_period)

    def suspicion_ended(self, is_refuted: bool, now: float) -> None:
        """Record that a suspect has refuted or is gone."""
        if is_refuted or not self._live.silent:
            self._is_wanted = self._is_repeating = False
        if is_refuted:
            self._quiet_at = now + QUIET_PERIODS * self._config.probe_period

    def answered(self, peer: NodeId) -> None:
        """Record a direct ack."""
        self._responders.append(peer)

    @property
    def deadline(self) -> float:
        """When the next mass probe is due, or infinity."""
        if not (self.is_enabled and self._live.silent):
            return inf
        is_widespread = self._is_wanted and self._live.silent >= SUSPECTS_BEFORE_MASS_PROBE
        is_needed = is_widespread or self._is_repeating or self._are_most_silent()
        return max(self._repeat_at, self._quiet_at) if is_needed else inf

    def is_quiet(self, now: float) -> bool:
        """Return whether suspects have had time to refute and none has, so that loss is an unlikely cause."""
        return now >= self._quiet_at

    def take_due_targets(self, probe_time: float, now: float) -> list[NodeId]:
        """Start a mass probe if due, and return its targets. One probe lasts up to `probe_time` seconds."""
        if now < self.deadline and not (self._is_urgent and self.is_enabled):
            return []
        self._is_wanted = self._is_urgent = False
        self._repeat_at = now + max(capped_silent_timeout(self._config) / 2, probe_time)
        self._is_repeating |= self._are_most_silent() and self.is_quiet(now)
        accused = {peer: one for peer, one in self._suspicions.items() if self._me in one.accusers}
        candidates = [peer for peer in self._live.ids if peer != self._me and peer not in accused]
        survivors = [peer for peer in self._responders if peer in candidates][:KEPT_RESPONDERS]
        if self._is_repeating:
            self._share_accusations(accused, survivors)
        targets = self._fill_batch(survivors, candidates)
        self._responders, self._size = [], len(targets) + len(accused)
        return targets

    def _fill_batch(self, survivors: list[NodeId], candidates: list[NodeId]) -> list[NodeId]:
        """Return the known survivors, followed by as many other random candidates as a mass probe allows."""
        targets = list(survivors)
        others = [peer for peer in candidates if peer not in survivors]
        while others and len(targets) < MASS_PROBE_SIZE:
            targets.append(others.pop(self._random.randrange(len(others))))
        return targets

    def relays(self) -> list[NodeId]:
        """Return the relay for the next silent peer, or none unless this node is in a minority.

        Half of a cluster needs no help, and would only take over the other half's jobs sooner.
        """
        is_minority = len(self._responders) + 1 < self._size - len(self._responders)
        if not (self._responders and (is_minority or self._is_repeating)):
            return []
        # One each, in rotation, because a relay limits the concurrent requests of an origin.
        self._responders.append(self._responders.pop(0))
        return [peer for peer in self._responders[-1:] if peer in self._live]

    def _share_accusations(self, accused: Mapping[NodeId, Suspicion], peers: list[NodeId]) -> None:
        """Send this node's oldest accusations to peers."""
        accusations = [
            Accusation(subject, suspicion.incarnation, self._me, suspicion.accusers[self._me])
            for subject, suspicion in accused.items()
            if subject not in self._live.busy
        ]
        for peer in peers if accusations else ():
            self._outbox.add(
                self._replica.nodes[peer].peer, pack_section(Accusations(accusations[:MASS_PROBE_SIZE]))
            )

    def _are_most_silent(self) -> bool:
        return 2 * self._live.silent > len(self._live)
