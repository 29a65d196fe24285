"""Combines the views and the traffic of a run into figures per phase and side."""

from array import array
from collections.abc import Iterable
from math import ceil, floor

from gossipgroups.cli.simulate.figures import Figures
from gossipgroups.cli.simulate.scenario import DOWN, Outage, Phase, Scenario
from gossipgroups.cli.simulate.views import Views

Summary = list[dict[str, Figures]]
"""For each phase, the figures by side: "all", or "affected" and "others"."""


class Traffic:
    """The datagrams and bytes that each node sent in each second since the cluster started."""

    def __init__(self, scenario: Scenario) -> None:
        self._warm_up = scenario.warm_up
        self._seconds = scenario.warm_up + ceil(scenario.duration)
        self.datagrams = [array("q", [0]) * self._seconds for _ in range(scenario.slots)]
        self.sent_bytes = [array("q", [0]) * self._seconds for _ in range(scenario.slots)]

    def add(self, now: float, slot: int, datagrams: int, size: int) -> None:
        """Count datagrams with a total `size` in bytes, including IP and UDP headers."""
        second = int(now + self._warm_up)
        if second < self._seconds:
            self.datagrams[slot][second] += datagrams
            self.sent_bytes[slot][second] += size

    def charge(self, figures: Figures, slot: int, first: int, last: int) -> None:
        """Add a node's traffic to `figures`, from second `first` of the scenario until before `last`."""
        window = slice(first + self._warm_up, last + self._warm_up)
        figures.datagrams += sum(self.datagrams[slot][window])
        figures.sent_bytes += sum(self.sent_bytes[slot][window])

    def find_peak(self, slots: Iterable[int], first: int, last: int) -> int:
        """Return the most bytes that any of these nodes sent in a second, from `first` to `last` - 1."""
        window = slice(first + self._warm_up, last + self._warm_up)
        return max(max(self.sent_bytes[slot][window]) for slot in slots)


class _Uptimes:
    """The time for which each node has a process."""

    def __init__(self, scenario: Scenario) -> None:
        self._outages: list[list[Outage]] = [[] for _ in range(scenario.slots)]
        for phase in scenario.phases:
            for outage in phase.outages:
                if outage.kind in DOWN:
                    for slot in outage.slots:
                        self._outages[slot].append(outage)

    def between(self, slot: int, since: float, until: float) -> float:
        """Return a node's uptime between two times."""
        overlaps = (min(outage.end, until) - max(outage.start, since) for outage in self._outages[slot])
        return until - since - sum(max(0, overlap) for overlap in overlaps)

    def running_slots(self, since: float, until: float) -> list[int]:
        """Return the nodes that run at any moment between two times."""
        return [slot for slot in range(len(self._outages)) if self.between(slot, since, until) > 1e-9]


def summarise(scenario: Scenario, views: Views, traffic: Traffic, seed: int | None = None) -> Summary:
    """Return the figures of a finished run. Sides without a running node are omitted."""
    views.advance(scenario.duration)
    uptimes = _Uptimes(scenario)
    everyone = list(range(scenario.slots))
    summary: Summary = []
    for index, (phase, until) in enumerate(zip(scenario.phases, scenario.window_ends(), strict=True)):
        sides = {}
        running_by_side = _divide(uptimes.running_slots(phase.start, until), phase)
        for side, slots in running_by_side.items():
            is_affected = phase.slots.issuperset(slots)
            figures = sides[side] = views.figures[index, is_affected]
            figures.nodes = len(slots)
            if figures.evicted and seed is not None:
                figures.evicted_in_seeds.add(seed)

            traffic_end = until
            if phase.outages:
                end = phase.end
                recovered = max(views.correct_at(slot, end, until) for slot in slots)
                figures.recoveries.add(recovered - end)
                is_lasting_loss = phase.is_lossy and end == phase.start  # its traffic never recovers
                if not is_lasting_loss:
                    traffic_end = min(recovered, until)

            first = floor(phase.start)
            last = max(first + 1, ceil(traffic_end))
            for slot in slots:
                figures.node_seconds += uptimes.between(slot, first, min(last, scenario.duration))
                traffic.charge(figures, slot, first, last)

            # The peaks cover every node and second, as the page's chart does: shards move after the views
            # have recovered, and a node that counts as down still sends while it stops.
            senders = everyone if len(running_by_side) == 1 else _divide(everyone, phase)[side]
            next_phase = floor(until) if until < scenario.duration else ceil(until)
            figures.peak_bytes = traffic.find_peak(senders, first, max(first + 1, next_phase))
        summary.append(sides)
    return summary


def _divide(running: list[int], phase: Phase) -> dict[str, list[int]]:
    """Return the running nodes by side. No side is empty."""
    targets = phase.slots
    affected = [slot for slot in running if slot in targets]
    others = [slot for slot in running if slot not in targets]
    if not running:
        return {}
    if not targets or not others:
        return {"all": running}
    if not affected:  # the targets are down throughout
        return {"others": others}
    return {"affected": affected, "others": others}


def pool(total: Summary, summary: Summary) -> None:
    """Add another run of the same scenario to `total`."""
    for sides, other_sides in zip(total, summary, strict=True):
        for side, figures in sides.items():
            figures.pool(other_sides[side])
