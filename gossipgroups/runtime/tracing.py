"""The hook through which a simulation sees what coordinators and jobs do. It is unset in production."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Literal, Protocol

from gossipgroups.claims.job import Job
from gossipgroups.events import Event
from gossipgroups.runtime.jobs.calls import Grant, Outcome

Revocation = Literal["revoked", "lease expired", "call ended"]
"""Why a run must stop. `revoked` is a decision of the claim rules, usually a handover."""


class Tracer(Protocol):
    """Observes one process. Its methods never wait, so that observing cannot change a run."""

    def opened(self, member: str) -> None:
        """Observe the start of the coordinator called `member`."""

    def unwinding(self, error: Exception) -> None:
        """Observe an exception that makes the program stop a coordinator."""

    def closed(self, member: str) -> None:
        """Observe the end of that coordinator."""

    def published(self, member: str, events: Sequence[Event]) -> None:
        """Observe the events of that coordinator."""

    def offered(self, job: Job) -> None:
        """Observe a call for a job, which may never run."""

    def run_started(self, job: Job, grant: Grant, why_revoked: Callable[[], Revocation]) -> None:
        """Observe a call of a job's function. `why_revoked` is valid at the time of the revocation."""

    def job_raised(self, job: Job, key: str | None, error: BaseException) -> None:
        """Observe an exception of a job's function, which `key` identifies if it runs named keys."""

    def run_ended(self, grant: Grant, outcome: Outcome, error: BaseException | None) -> None:
        """Observe the release of a grant, which may never have started."""


current_tracer: ContextVar[Tracer | None] = ContextVar("gossipgroups.tracer", default=None)
"""The tracer of the coordinators and job calls that are created in this context."""


def trace_stop(error: BaseException | None) -> None:
    """Report the exception, if any, during which the program stops a coordinator."""
    if isinstance(error, Exception) and (tracer := current_tracer.get()) is not None:
        tracer.unwinding(error)
