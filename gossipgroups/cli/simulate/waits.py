"""Finds the times at which a run's jobs waited, and why."""

from collections import Counter
from collections.abc import Sequence

from gossipgroups.cli.simulate.naming import MAX_LISTED
from gossipgroups.formatting.text import counted
from gossipgroups.formatting.waits import choose_waiting, describe_cause, describe_remedy, describe_wait
from gossipgroups.protocol.stats import Votes

VotesByHost = Sequence[tuple[str, Votes]]


class Waits:
    """Consumes a sample of the nodes' votes for each second."""

    def __init__(self) -> None:
        self._ended: list[str] = []
        self._since = 0.0
        self._causes: Counter[tuple[str, Votes]] = Counter()
        """The samples of the current wait. Its first and last ones show only a part of the absent hosts."""

    def add(self, now: float, counts: VotesByHost) -> None:
        """Add the votes of the nodes that run. A minority that waits leaves the jobs to the others."""
        workers = [(host, votes) for host, votes in counts if votes.has_jobs]
        if all(votes.is_waiting for _, votes in workers) and (waiting := choose_waiting(workers)):
            if not self._causes:
                self._since = now
            self._causes[waiting] += 1
        elif self._causes:
            [((host, votes), _)] = self._causes.most_common(1)
            self._causes.clear()
            self._ended.append(
                f"jobs waited from {self._since:g} s to {now:g} s, as node {host!r} saw it: "
                f"{describe_cause(votes)}. {describe_remedy(votes)}"
            )

    def warnings(self, final_counts: VotesByHost) -> list[str]:
        """Describe the waits that have ended, and one that outlasts the run."""
        warnings = self._ended[:MAX_LISTED]
        if omitted := self._ended[MAX_LISTED:]:
            warnings.append(f"jobs waited {counted(len(omitted), 'more time')}")
        if waiting := choose_waiting(final_counts):
            warnings.append(f"at the end, {describe_wait(*waiting)}")
        return warnings
