"""Runs all checks, as a watcher of one simulation."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Applied, Outcome
from gossipgroups.protocol.ids import ANYBODY, Address
from sims.engine import Process, Simulation, Watcher
from sims.invariants.amplification import Answered
from sims.invariants.broken import Broken
from sims.invariants.budgets import meter
from sims.invariants.convergence import Settled
from sims.invariants.durability import Kept
from sims.invariants.holdings import Holdings, is_takeover
from sims.invariants.limits import check_datagram, check_limits
from sims.invariants.liveness import missing
from sims.invariants.monotonicity import Forward
from sims.invariants.outcomes import Outcomes
from sims.invariants.outsiders import Outsiders
from sims.invariants.replay import Admitted, header_of
from sims.invariants.reports import Reports
from sims.invariants.statuses import Statuses
from sims.invariants.views import check_views

FASTEST = 4.0
"""How fast a clock may run at most. Nodes send the ages of registers, so the fastest clock counts for all."""
LIMITS_EVERY = 8
"""Limits are checked after every so many calls into nodes. What has grown too large is still found."""


class Checks(Watcher):
    """Checks a node after each call into it. `tally` counts what has occurred."""

    closely = True

    def __init__(self) -> None:
        self.tally: Counter[str] = Counter()
        self.outsiders: Outsiders = {}
        """Senders for which the invariants need not hold. Each must be added before it sends anything."""
        self._holdings = Holdings()
        self._statuses = Statuses(self.tally)
        self._forward = Forward()
        self._settled = Settled(self._holdings, self.tally)
        self._reports = Reports(self._holdings, self._settled, self.tally)
        self._outcomes = Outcomes(self._reports, self.tally)
        self._kept = Kept(self._holdings, self.tally)
        self._admitted = Admitted(self.outsiders, self.tally)
        self._answered = Answered(self.outsiders, self.tally)
        self._calls = 0
        self._simulation: Simulation

    @property
    def reported(self) -> int:
        """How many events about groups were reported."""
        return self._reports.count

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        if process.address in self.outsiders:
            if self.outsiders[process.address] == "twin":
                self._holdings.add_clone(process)
            return
        self._holdings.add(process)
        meter(process.node, process.name)
        self._statuses.own(process)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        longest = self._simulation.now * FASTEST + self._simulation.jumped
        if process.address in self.outsiders:
            if self.outsiders[process.address] == "twin":
                self._statuses.clone(process)
                clone = self._holdings.of_clone(process)
                clone.follow(clone.look(longest))
                self._settled.look_at_clone(process)
                if any(isinstance(each, Applied) for each in outcomes):
                    self._kept.clone_acted()
            return
        holding = self._holdings[process.node.node_id]
        self._statuses.own(process)
        pairs = holding.look(longest)
        for register in holding.dropped:
            self.tally["forgotten"] += 1
            self._forward.forgotten(register)
            self._settled.forgotten(process, register)
            self._kept.forgotten(process, register)
        if pairs:
            self._statuses.changed(process, pairs)
            self._forward.changed(process, pairs)
            self.tally["member taken over"] += sum(is_takeover(*pair) for pair in pairs)
            check_views(process, holding.follow(pairs))
            self._reports.held(process)
            self._kept.changed(process, pairs)
        self._settled.look(process)
        if events:
            self._reports.tell(process, events)
        if outcomes:
            self._outcomes.check(process, outcomes)
            self._kept.ended(process, pairs, outcomes)
        if events:
            self._kept.reported(process, events)
        self._calls += 1
        if self._calls % LIMITS_EVERY == 0:
            check_limits(process, len(self._holdings))

    def sent(self, process: Process, datagram: bytes, target: Address, arrivals: Sequence[float]) -> None:
        check_datagram(process, datagram)
        self._admitted.sent(process, datagram)
        if process.address not in self.outsiders:
            self._answered.sent(process, datagram, target)

    def received(self, process: Process, datagram: bytes, source: Address) -> None:
        if process.address not in self.outsiders:
            self._admitted.received(process, datagram, source)
            self._answered.received(process, datagram, source)
        elif self.outsiders[process.address] == "twin":
            self._admitted.read_by_clone(process, datagram)

    def taken(self, process: Process, datagram: bytes, source: Address, reason: str | None) -> None:
        by_clone = reason is None and self.outsiders.get(source) == "twin"
        if by_clone and header_of(process, datagram).receiver != ANYBODY:
            self._holdings.clone_accepted(source)
        if process.address not in self.outsiders:
            self._admitted.taken(process, datagram, source, reason)
            self._answered.taken(process, datagram, source, reason)

    def missing(self, processes: Iterable[Process]) -> list[str]:
        """Why these processes are not at rest; empty if they are. They must be all that run."""
        return missing(processes, self._reports, self._outcomes)

    def unkept(self, processes: Iterable[Process]) -> list[str]:
        """Which joins and leaves of applications were lost. Call it when `missing` returns nothing."""
        return self._kept.complaints(processes)

    def all_at_rest(self, processes: Iterable[Process]) -> None:
        """Check that no join or leave of an application was lost. The processes must be all that run."""
        if unkept := self.unkept(processes):
            raise Broken("kept", "; ".join(unkept))
        self._kept.count()

    def at_rest(self, process: Process) -> None:
        """Check the limits of a process at rest, and add the node's own counters to `tally`."""
        check_limits(process, len(self._holdings))
        node = process.node
        self.tally["refutations"] += node.stats.refutations
        self.tally["stalls"] += node.stats.stalls
        self.tally["repairs"] += node._reconciler.started
        self.tally["batches"] += node._delayed.made
