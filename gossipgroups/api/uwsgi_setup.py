"""Refuses a start in a uWSGI process in which a coordinator cannot work.

uWSGI forks and serves in C, so Python's fork hooks do not run, and without threads it never releases the GIL.
The attributes of its module give the effective settings, whether they come from the command line, a file,
the environment or another option.
"""

import os
import sys
import threading
from typing import Any

from gossipgroups.errors import InvalidValue

SCRIPT_OPTIONS = frozenset({"py", "python", "pyrun", "pyshell", "pyshell-oneshot", "python-worker-override"})
"""With these options, a worker runs a script instead of uWSGI's request loop."""


def check_uwsgi(*, is_scoped: bool) -> None:
    """Raise `InvalidValue` if uWSGI would freeze or fork a coordinator. `is_scoped` means a `with` block."""
    uwsgi: Any = sys.modules.get("uwsgi")
    if not isinstance(getattr(uwsgi, "has_threads", None), int):  # absent, a stub, or an application's module
        return
    if is_scoped and threading.current_thread() is threading.main_thread():  # it ends before uWSGI continues
        return
    faults = []
    # Scripts, as in mules, and loop engines such as gevent wait in Python, which releases the GIL.
    if not (uwsgi.has_threads or uwsgi.loop or uwsgi.mule_id() or SCRIPT_OPTIONS & uwsgi.opt.keys()):
        faults.append("threads are disabled, so nothing would run: add --enable-threads")
    if _will_fork(uwsgi) and "py-call-uwsgi-fork-hooks" not in uwsgi.opt:  # which makes the fork safe
        faults.append(
            f"process {os.getpid()} has yet to fork its workers, which could deadlock: add --lazy-apps and "
            "start it from the application's module, or start it in a postfork hook"
        )
    if faults:
        raise InvalidValue(f"cannot start a coordinator in uWSGI, because {'; and '.join(faults)}")


def _will_fork(uwsgi: Any) -> bool:
    if master := uwsgi.masterpid():  # mules and spoolers also have worker id 0
        return bool(master == os.getpid())
    return uwsgi.worker_id() == 0 and (uwsgi.numproc > 1 or "daemonize2" in uwsgi.opt)
