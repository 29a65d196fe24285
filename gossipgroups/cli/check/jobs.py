"""Diagnoses jobs that wait, and settings under which they would wait or run twice. Performs no I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from gossipgroups.cli.check.findings import Cause, Finding, error, note
from gossipgroups.cli.query.votes import Witness
from gossipgroups.errors import name_list
from gossipgroups.formatting.waits import TWO_HOSTS_ADVICE, choose_waiting, describe_wait
from gossipgroups.settings.parsing import format_field


def diagnose_jobs(witnesses: Collection[Witness]) -> Iterator[Finding]:
    """Yield findings from the nodes' counts of the voters."""
    workers = [one for one in witnesses if one.votes.has_jobs]
    if waiting := choose_waiting((one.name, one.votes) for one in witnesses):
        yield error(Cause.JOBS, describe_wait(*waiting))
    elif any(one.votes.voters == 2 and one.votes.doubt_timeout is None for one in workers):
        yield note(Cause.JOBS, f"the jobs have only two voting hosts. {TWO_HOSTS_ADVICE}")
    yield from _diagnose_doubt_timeouts(workers)


def _diagnose_doubt_timeouts(workers: Iterable[Witness]) -> Iterator[Finding]:
    names: dict[str, set[str]] = {}
    for worker in workers:
        names.setdefault(format_field(worker.votes.doubt_timeout, " s"), set()).add(worker.name)
    if len(names) > 1:
        parts = "; ".join(f"{value} on {name_list(tuple(sorted(names[value])))}" for value in sorted(names))
        yield note(
            Cause.JOBS,
            f"nodes with jobs differ in doubt_timeout: {parts}. In a partition, the nodes with the lowest "
            "value start jobs that the others may still be running: use one value",
        )
