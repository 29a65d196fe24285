"""Recognises a vacuous run, whose safety checks held only because the programs did no work.

Faults can keep a sound program from working, for example by crashing its only seed before that has started.
A run therefore proves a defect only if the symptom was there before the first step, and never went away.
"""

import os
from collections import Counter
from collections.abc import Iterator
from math import inf
from typing import NamedTuple

from gossipgroups.settings.environment import VARIABLES
from gossipgroups.testing.history import JobName
from gossipgroups.testing.hosts import host_of, hosts_of

MIN_JOIN_TIME = 3.0
"""Seconds without faults in which coordinators that can meet do so."""
MIN_WORK_TIME = 1.0
"""Seconds after which a run of a job counts as work, even if it then raises."""


class Vacuity(NamedTuple):
    """A reason why a run has tested nothing."""

    text: str
    cause: BaseException | None
    is_proven: bool
    """Whether the run's faults cannot be the reason."""


class VacuityCheck:
    """Collects the evidence that the programs of one run did their work."""

    def __init__(self, hosts: tuple[str, ...]) -> None:
        self._hosts = hosts
        self._first_step_at = inf
        self._first_starts: dict[str, float] = {}
        """When each host first tried to start a coordinator."""
        self._start_error: Exception | None = None
        self._have_hosts_met = self._have_workers_met = False
        self._first_job: JobName | None = None
        self._has_job_started = False
        self._job_calls: Counter[JobName] = Counter()
        self._early_failures: Counter[JobName] = Counter()
        self._first_failures: dict[JobName, tuple[float, BaseException]] = {}

    def step_applied(self, now: float) -> None:
        """Record a step, which may be a fault."""
        self._first_step_at = min(self._first_step_at, now)

    def coordinator_starting(self, host: str, now: float) -> None:
        """Record that a host has tried to start a coordinator."""
        self._first_starts.setdefault(host, now)

    def start_failed(self, error: Exception) -> None:
        """Record a start that reached no seed."""
        self._start_error = self._start_error or error

    def node_seen(self, observer: str, seen: str | None) -> None:
        """Record that a host or worker has seen a node of `seen`, which is `None` if it is unknown."""
        if seen is None or host_of(seen) != host_of(observer):
            self._have_hosts_met = True
        elif seen != observer:
            self._have_workers_met = True

    def job_offered(self, job: JobName) -> None:
        """Record that a program is willing to run a job."""
        self._first_job = self._first_job or job

    def job_started(self) -> None:
        """Record that a job has got an owner. With named keys, its function may have nothing to do."""
        self._has_job_started = True

    def job_called(self, job: JobName) -> None:
        """Record a call of a job's function."""
        self._job_calls[job] += 1

    def job_raised(self, job: JobName, error: BaseException, run_time: float, now: float) -> None:
        """Record that such a call has raised, and that a retry hides this from the program."""
        if run_time < MIN_WORK_TIME:
            self._early_failures[job] += 1
            self._first_failures.setdefault(job, (now, error))

    def find_no_cluster(self) -> Vacuity | None:
        """Return the finding that no cluster formed, if the hosts tried to form one."""
        has_tried_to_meet = len(self._first_starts) > 1 or self._start_error is not None
        is_one_host = len(hosts_of(self._first_starts)) == 1
        has_formed = self._have_hosts_met or (is_one_host and self._have_workers_met)
        if has_formed or not has_tried_to_meet:
            return None
        text = f"no cluster formed, so nothing was tested: {self._explain_no_cluster()}"
        return Vacuity(text, self._start_error, is_proven=self._had_time_to_meet())

    def findings(self) -> Iterator[Vacuity]:
        """Yield the reasons why the run has tested nothing."""
        if no_cluster := self.find_no_cluster():
            yield no_cluster
        # Faults are expected to keep a job with a majority from starting, so they cause no warning.
        if self._first_job is not None and not self._has_job_started and self._first_step_at == inf:
            text = (
                f"{self._first_job} was not tested, because it never started, even without faults; check "
                "that its majority or min_members fits the hosts, or increase 'within'"
            )
            yield Vacuity(text, None, is_proven=True)
        for job, (failed_at, error) in self._first_failures.items():
            if self._early_failures[job] == self._job_calls[job]:
                text = (
                    f"{job} was not tested, because each of its runs raised within {MIN_WORK_TIME:g} s; fix "
                    "the job, or replace the service that it needs with a fake"
                )
                yield Vacuity(text, error, is_proven=failed_at < self._first_step_at)

    def _had_time_to_meet(self) -> bool:
        last_start = max(self._first_starts.get(host, inf) for host in self._hosts)
        return last_start + MIN_JOIN_TIME <= self._first_step_at

    def _explain_no_cluster(self) -> str:
        if self._start_error is not None:
            text = str(self._start_error)
        else:
            hosts = hosts_of(self._first_starts)
            names = hosts if len(hosts) > 1 else self._first_starts
            text = (
                f"the coordinators on {', '.join(sorted(names))} never saw each other; give "
                "them the same cluster name and keys, and either no seeds or simulated hosts as seeds"
            )
        if os.environ.get(variable := VARIABLES["seeds"]):
            text += f"; simulated programs without a URL read {variable}, so unset it if it names real hosts"
        return text
