"""Records when each process would receive a view of one group from `Coordinator.views`."""

from collections import defaultdict

from sims.engine import Process, Simulation, Watcher


class Views(Watcher):
    """Follows a group on all nodes, as a coordinator does."""

    def __init__(self, group: str) -> None:
        self.times: defaultdict[Process, list[float]] = defaultdict(list)
        """When each process received a view with other members, since the start or the last `restart`."""
        self._group = group
        self._members: dict[Process, frozenset[str]] = {}

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def started(self, process: Process) -> None:
        process.node.reports.views.followed = {self._group}

    def turned(self, process: Process) -> None:
        report = process.node.reports.views.unpublished.pop(self._group, None)
        if report is not None and frozenset(report.records) != self._members.get(process):
            self._members[process] = frozenset(report.records)
            self.times[process].append(self._simulation.now)

    def restart(self) -> None:
        """Reset the counts."""
        self.times.clear()
