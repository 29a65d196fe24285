"""Combines the views and the traffic of a run into figures per phase and side."""

from __future__ import annotations

from array import array
from math import ceil, floor

from gossipgroups.simulator.figures import Figures
from gossipgroups.simulator.scenario import DOWN, Scenario
from gossipgroups.simulator.views import Views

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


def summarise(scenario: Scenario, views: Views, traffic: Traffic, seed: int | None = None) -> Summary:
    """Return the figures of a finished run. Sides without a running node are omitted."""
    views.advance(scenario.duration)
    downtimes: list[list[tuple[float, float]]] = [[] for _ in range(scenario.slots)]
    for outage in (outage for phase in scenario.phases for outage in phase.outages if outage.kind in DOWN):
        for slot in outage.slots:
            downtimes[slot].append((outage.start, outage.end))

    def uptime(slot: int, since: float, until: float) -> float:
        return (
            until - since - sum(max(0, min(end, until) - max(start, since)) for start, end in downtimes[slot])
        )

    summary: Summary = []
    for index, (phase, until) in enumerate(zip(scenario.phases, scenario.window_ends(), strict=True)):
        affected, end = phase.slots, phase.end
        sides = {}
        for is_affected in (True, False):
            slots = [
                slot
                for slot in range(scenario.slots)
                if (slot in affected) == is_affected and uptime(slot, phase.start, until) > 1e-9
            ]
            if not slots:
                continue
            figures = sides["affected" if is_affected else "others"] = views.figures[index, is_affected]
            figures.nodes = len(slots)
            if figures.evicted and seed is not None:
                figures.evicted_in_seeds.add(seed)
            stop = until
            if phase.outages:
                recovered = max(views.correct_at(slot, end, until) for slot in slots)
                figures.recoveries.add(recovered - end)
                is_lasting_loss = phase.is_lossy and end == phase.start  # its traffic never recovers
                stop = until if is_lasting_loss else min(recovered, until)
            first = floor(phase.start)
            last = max(first + 1, ceil(stop))
            window = slice(first + scenario.warm_up, last + scenario.warm_up)
            for slot in slots:
                figures.node_seconds += uptime(slot, first, min(last, scenario.duration))
                figures.datagrams += sum(traffic.datagrams[slot][window])
                figures.sent_bytes += sum(traffic.sent_bytes[slot][window])
                figures.peak_bytes = max(figures.peak_bytes, *traffic.sent_bytes[slot][window])
        is_undivided = len(sides) == 1 and (not affected or "affected" in sides)
        summary.append({"all": sides.popitem()[1]} if is_undivided else sides)
    return summary


def pool(total: Summary, summary: Summary) -> None:
    """Add another run of the same scenario to `total`."""
    for sides, other_sides in zip(total, summary, strict=True):
        for side, figures in sides.items():
            figures.pool(other_sides[side])
