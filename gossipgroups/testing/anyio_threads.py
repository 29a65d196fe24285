"""Gives each simulation its own worker threads in anyio. All private names that this needs are used here.

Starlette and FastAPI run a plain `def` in these threads. anyio shares one pool in the process, whose idle
workers wait with a timeout. That looks like a timer in real time, and a worker would outlive its simulation.
Releases of anyio without that pool need nothing. If its names change, the simulation warns of the workers.
"""

import sys
from collections.abc import Callable
from functools import cache, wraps
from importlib import import_module
from typing import Any

from gossipgroups.testing.inheritance import simulation_of_program
from gossipgroups.testing.patches import Patches
from gossipgroups.testing.threads.turns import VirtualTime

_pools: dict[VirtualTime, Any] = {}


def own_anyio_workers() -> Patches:
    """Return the patches for anyio's pool, if anyio is imported."""
    return _patches() if sys.modules.get("anyio") else Patches({})


@cache
def _patches() -> Patches:
    try:
        pool_class = import_module("anyio._backends._asyncio").WorkerThreadPool
    except ImportError, AttributeError:
        return Patches({})
    return Patches({(pool_class, "submit"): _wrap_submit} if hasattr(pool_class, "submit") else {})


def _wrap_submit(submit: Callable[..., Any]) -> Any:
    @wraps(submit)
    def submit_to_own_pool(shared: Any, /, *args: Any, **kwargs: Any) -> Any:
        if (simulation := simulation_of_program()) is None:
            return submit(shared, *args, **kwargs)
        if simulation not in _pools:
            _pools[simulation] = type(shared)()
            _pools[simulation].max_idle_time = None
            simulation.on_close.callback(_dismiss_workers, simulation)
        return submit(_pools[simulation], *args, **kwargs)

    return submit_to_own_pool


def _dismiss_workers(simulation: VirtualTime) -> None:
    """End the workers without joining them, because a crashed program's function may never return."""
    for worker in list(_pools.pop(simulation).workers):
        worker.queue.put_nowait(None)
