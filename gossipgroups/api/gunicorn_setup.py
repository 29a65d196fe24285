"""Refuses a start while gunicorn's master preloads the application."""

import inspect
import sys
from itertools import takewhile
from traceback import walk_stack

from gossipgroups.errors import InvalidValue

MASTER, LOADER, WORKER = "gunicorn.arbiter", "gunicorn.app.base", "gunicorn.workers.base"
"""The modules on the stack. A worker has its master's frames too, because it is a fork."""


def check_gunicorn() -> None:
    """Raise `InvalidValue` if the master is loading the application, and will fork it afterwards."""
    if MASTER not in sys.modules:
        return
    modules = [frame.f_globals.get("__name__") for frame, _ in walk_stack(inspect.currentframe())]
    called_by_master = set(takewhile(lambda module: module != MASTER, modules))
    if MASTER in modules and LOADER in called_by_master and WORKER not in called_by_master:
        raise InvalidValue(
            "cannot start a coordinator while gunicorn's master preloads the application, because the master "
            "would run its jobs, and the workers would have none; start it in the hook post_worker_init, or "
            "remove --preload"
        )
