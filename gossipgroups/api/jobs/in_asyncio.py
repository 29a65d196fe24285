"""Runs the jobs of one call as asyncio tasks."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from gossipgroups.api.asyncio_bridge import current_scheduler, result_of
from gossipgroups.api.jobs.supervisor import Supervisor
from gossipgroups.claims.job import Job
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.jobs.calls import Grant


async def run_in_asyncio(handle: NodeHandle, job: Job, function: Callable[..., Awaitable[Any]]) -> Any:
    """Run a job whenever it is granted.

    Returns or raises only after all of its tasks have ended, unless it is cancelled again while it waits for
    them. Their shards stay claimed until they end in either case.
    """
    schedule = current_scheduler()
    supervisor = Supervisor(handle, job, threading.get_ident())
    tasks: dict[asyncio.Task[Any], None] = {}
    closed = asyncio.Event()
    sentinel = asyncio.create_task(closed.wait())

    async def run(grant: Grant) -> Any:
        return await supervisor.call(function, grant)

    def cancel(task: asyncio.Task[Any]) -> None:
        # `asyncio.run` ends by cancelling every task, and a second cancellation would abort the cleanup.
        # Only the sentinel reveals that case, because the job's own timeouts and task groups also cancel it.
        if not (sentinel.cancelling() and task.cancelling()):
            task.cancel()

    def report(grant: Grant, task: asyncio.Task[Any]) -> None:
        del tasks[task]
        try:
            result = task.result()
        except BaseException as error:
            if task.cancelled() and grant.revoked.done():
                supervisor.cancelled(grant)
            else:
                supervisor.raised(grant, error)
        else:
            if task.cancelling() and grant.revoked.done():  # it suppressed the cancellation
                supervisor.cancelled(grant)
            else:
                supervisor.returned(grant, result)

    try:
        supervisor.open()
        while not supervisor.is_over:
            await result_of(supervisor.changed)
            for grant in supervisor.take_grants():
                task = asyncio.create_task(run(grant))
                tasks[task] = None
                task.add_done_callback(partial(report, grant))
                grant.revoked.call_when_done(partial(schedule, partial(cancel, task)))
    finally:
        supervisor.close()
        closed.set()
        await asyncio.wait([sentinel, *tasks])
    return supervisor.result()
