"""The outcome of a run, to which further runs can be added."""

from dataclasses import dataclass, field

from gossipgroups.cli.simulate.jobs import JobSummary
from gossipgroups.cli.simulate.recording import Recording
from gossipgroups.cli.simulate.summary import Summary, pool

MAX_EXCEPTIONS = 100
"""Further exceptions are only counted."""
COORDINATORS, PROTOCOL = "coordinators", "protocol"
ENGINES = {COORDINATORS: "the whole library on every node", PROTOCOL: "bare nodes, without coordinators"}
"""What can simulate a scenario. The engines draw different random numbers, so their figures differ."""


@dataclass(frozen=True, slots=True)
class Raised:
    """An exception of the simulated program. `time` counts from the end of the warm-up."""

    seed: int
    time: float
    host: str
    text: str


@dataclass(slots=True)
class Result:
    """The figures of one run, or of several that were pooled into the first."""

    seed: int
    trace: str
    """A fingerprint of all datagrams."""
    groups: dict[str, Summary]
    """Never empty. A program that joins no group has its traffic under the name ""."""
    recording: Recording | None = None
    jobs: JobSummary = field(default_factory=dict)
    exceptions: list[Raised] = field(default_factory=list)
    exception_count: int = 0
    traceback: str = ""
    """That of the first exception of a program or callback."""
    warnings: list[str] = field(default_factory=list)
    """Reasons why the figures may not answer the user's question."""
    engine: str = COORDINATORS
    has_own_config: bool = False
    """Whether a program ran with other settings than the scenario's."""

    @property
    def summary(self) -> Summary:
        """The figures of the first group, which is the only one unless a program joins more."""
        return next(iter(self.groups.values()))

    def pool(self, other: Result) -> None:
        """Add another run of the same scenario. A program may use other groups and jobs in each run."""
        for group, summary in other.groups.items():
            if self.groups.setdefault(group, summary) is not summary:
                pool(self.groups[group], summary)
        for job, report in other.jobs.items():
            if self.jobs.setdefault(job, report) is not report:
                self.jobs[job].pool(report)
        self.exceptions = [*self.exceptions, *other.exceptions][:MAX_EXCEPTIONS]
        self.exception_count += other.exception_count
        self.traceback = self.traceback or other.traceback
        self.warnings = self.warnings or other.warnings
        self.has_own_config |= other.has_own_config
