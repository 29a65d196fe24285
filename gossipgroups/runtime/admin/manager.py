"""Identifies the process manager whose workers share one HTTP port, as under `uvicorn --workers`."""

from __future__ import annotations

import os
from contextlib import suppress


def identify_manager() -> str | None:
    """Return an id that only the workers of this process's manager share, or `None` if it is no worker.

    The parent's PID alone would not do, because systemd or a shell is the parent of unrelated servers.
    """
    from multiprocessing import parent_process  # noqa: PLC0415 - few processes need it

    if (parent := parent_process()) is not None:  # uvicorn and hypercorn
        return f"{_pid_namespace()}:{parent.pid}"
    if os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn/"):  # it forks its workers by itself
        return f"{_pid_namespace()}:{os.getppid()}"
    return None


def _pid_namespace() -> int | None:
    """Containers may share a per-user directory, and each has a PID 1."""
    with suppress(OSError):
        return os.stat("/proc/self/ns/pid").st_ino
    return None
