"""Recognises a vacuous run, whose safety checks held only because the programs did no work.

Faults can keep a sound program from working, for example by crashing its only seed before that has started.
A run therefore proves a defect only if the symptom was there before the first step, and never went away.
"""

import os
from collections import defaultdict
from collections.abc import Collection, Iterator
from math import inf
from typing import NamedTuple

from gossipgroups.settings.environment import VARIABLES
from gossipgroups.testing.history import JobName
from gossipgroups.testing.hosts import host_of, hosts_of
from gossipgroups.testing.job_evidence import MIN_FAILURES, JobEvidence

MIN_JOIN_TIME = 3.0
"""Seconds without faults in which coordinators that can meet do so."""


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
        self._first_fault_at, self.last_fault_at = inf, -inf
        self._disturbed_at = inf
        """The time of the first fault that met running programs, unlike a host that is off at the start."""
        self._first_starts: dict[str, float] = {}
        """When each host first tried to start a coordinator."""
        self._start_error: Exception | None = None
        self._have_hosts_met = self._have_workers_met = False
        self.jobs: defaultdict[JobName, JobEvidence] = defaultdict(JobEvidence)
        """What each job has done that a program has offered."""
        self._waiting_jobs: Collection[JobName] = ()
        self._are_all_up = False

    def fault_applied(self, now: float) -> None:
        """Record a step that may disturb the programs."""
        self._first_fault_at, self.last_fault_at = min(self._first_fault_at, now), now
        if self._first_starts:
            self._disturbed_at = min(self._disturbed_at, now)

    @property
    def has_faults(self) -> bool:
        """Whether any step may have disturbed the programs."""
        return self._first_fault_at < inf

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
        self.jobs.setdefault(job, JobEvidence())

    def schedule_ended(self, offered: Collection[JobName], *, are_all_up: bool) -> None:
        """Record the jobs that still have callers. A program may give up on a job that has not started."""
        self._waiting_jobs, self._are_all_up = offered, are_all_up

    def needs_more_time(self, job: JobName, now: float, *, is_periodic: bool) -> bool:
        """Return whether a job has not yet shown that it works, but could still prove to be broken."""
        evidence = self.jobs[job]
        if not evidence.has_started:
            return self._can_jobs_start()
        # Faults may well have broken a job that first ran after them, which then proves nothing.
        is_open = evidence.first_called_at <= self._disturbed_at and evidence.failures < MIN_FAILURES
        return is_open and not evidence.has_completed and (is_periodic or evidence.has_only_raised(now))

    def find_no_cluster(self) -> Vacuity | None:
        """Return the finding that no cluster formed, if the hosts tried to form one."""
        has_tried_to_meet = len(self._first_starts) > 1 or self._start_error is not None
        is_one_host = len(hosts_of(self._first_starts)) == 1
        has_formed = self._have_hosts_met or (is_one_host and self._have_workers_met)
        if has_formed or not has_tried_to_meet:
            return None
        text = f"no cluster formed, so nothing was tested: {self._explain_no_cluster()}"
        return Vacuity(text, self._start_error, is_proven=self._had_time_to_meet())

    def findings(self, now: float) -> Iterator[Vacuity]:
        """Yield the reasons why the run has tested nothing, or has not tested a job."""
        if no_cluster := self.find_no_cluster():
            yield no_cluster
        has_any_started = any(evidence.has_started for evidence in self.jobs.values())
        for job, evidence in self.jobs.items():
            is_expected = job in self._waiting_jobs or (not has_any_started and not self.has_faults)
            # Faults are expected to keep a job with a majority from starting, so they cause no warning.
            if not evidence.has_started and is_expected and self._can_jobs_start():
                text = (
                    f"{job} was not tested, because it never started, even without faults; check that its "
                    "callers join its group and fill any KeySet, and that its majority or min_members fits "
                    "the hosts, or increase 'within'"
                )
                yield Vacuity(text, None, is_proven=True)
            elif evidence.failures >= MIN_FAILURES and evidence.has_only_raised(now):
                text = (
                    f"{job} was not tested, because each of its runs raised, first "
                    f"{type(evidence.first_error).__name__}; fix the job, or replace the service that it "
                    "needs with a fake"
                )
                is_proven = evidence.first_failed_at < self._first_fault_at
                if is_proven or evidence.has_failed_alike:
                    yield Vacuity(text, evidence.first_error, is_proven)

    def _can_jobs_start(self) -> bool:
        return not self.has_faults or self._are_all_up

    def _had_time_to_meet(self) -> bool:
        last_start = max(self._first_starts.get(host, inf) for host in self._hosts)
        return last_start + MIN_JOIN_TIME <= self._first_fault_at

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
        return text + "".join(f"; {advice}" for advice in advise_on_variables())


def advise_on_variables() -> Iterator[str]:
    """Yield the advice for a shell whose variables may be meant for real hosts, if it has any."""
    if names := [variable for variable in VARIABLES.values() if os.environ.get(variable)]:
        yield f"simulated programs read {', '.join(names)}, so unset those that describe real hosts"
