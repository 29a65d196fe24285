"""Runs the jobs of one call as trio tasks."""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import trio

from gossipgroups.api.jobs.supervisor import Supervisor
from gossipgroups.claims.job import Job
from gossipgroups.runtime.handle import NodeHandle
from gossipgroups.runtime.jobs.calls import Grant
from gossipgroups.transport.reactor.futures import wait_for
from gossipgroups.transport.reactor.loop import call_in


async def run_in_trio(handle: NodeHandle, job: Job, function: Callable[..., Awaitable[Any]]) -> Any:
    """Run a job whenever it is granted. Returns or raises only after all of its tasks have ended."""
    supervisor = Supervisor(handle, job, threading.get_ident())
    token = trio.lowlevel.current_trio_token()

    async def run(grant: Grant) -> None:
        with trio.CancelScope() as scope:
            grant.revoked.call_when_done(partial(call_in, token, scope.cancel))
            try:
                result = await supervisor.call(function, grant)
            except Exception as error:  # re-raised outside the nursery to avoid an exception group
                supervisor.raised(grant, error)
            except BaseException:
                supervisor.cancelled(grant)
                raise
            else:
                supervisor.returned(grant, result)

    async with trio.open_nursery() as nursery:
        try:
            supervisor.open()
            while not supervisor.is_over:
                await wait_for(supervisor.changed)
                for grant in supervisor.take_grants():
                    nursery.start_soon(run, grant)
        finally:
            supervisor.close()
    return supervisor.result()
