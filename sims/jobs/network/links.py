"""Records which hosts could really reach each other, so that no measure relies on what the nodes believed."""

from collections.abc import Iterator
from itertools import pairwise
from math import inf

from sims.jobs.readings import Interval

Cuts = frozenset[str]
"""Each is the letter of a sending host, and that of a host that receives nothing from it."""


class Links:
    """The cuts between the hosts over time. Packet loss is no cut."""

    def __init__(self, hosts: str) -> None:
        self._hosts = hosts
        self._changes: list[tuple[float, Cuts]] = [(-inf, frozenset())]

    @property
    def cuts(self) -> Cuts:
        return self._changes[-1][1]

    @property
    def first_cut(self) -> float:
        return next((time for time, cuts in self._changes if cuts), inf)

    def change(self, cuts: Cuts, now: float) -> None:
        self._changes.append((now, cuts))

    def phases(self, began: float = -inf, ended: float = inf) -> Iterator[tuple[Interval, Cuts]]:
        """Yield the phases without a change that overlap an interval."""
        for (start, cuts), (end, _) in pairwise([*self._changes, (inf, frozenset[str]())]):
            if start <= ended and began < end:
                yield (start, end), cuts

    def cuts_at(self, time: float) -> Cuts:
        return next(cuts for _, cuts in self.phases(time, time))

    def were_linked(self, one: str, other: str, began: float, ended: float) -> bool:
        """Return whether two hosts could talk directly, throughout an interval."""
        return all(cuts.isdisjoint([one + other, other + one]) for _, cuts in self.phases(began, ended))

    def side_of(self, host: str, began: float, ended: float) -> set[str]:
        """Return the hosts from which any news could reach a host in an interval, even through others."""
        side = {host}
        for _, cuts in reversed(list(self.phases(began, ended))):
            while more := {one for one in self._hosts for other in side if one + other not in cuts} - side:
                side |= more
        return side

    def last_whole(self, before: float, seconds: float) -> float:
        """Return the end of the latest time in which no link was cut for so many seconds."""
        whole = ((start, min(end, before)) for (start, end), cuts in self.phases(ended=before) if not cuts)
        return max(end for start, end in whole if end - start >= seconds)
