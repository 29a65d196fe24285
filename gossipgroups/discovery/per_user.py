"""The per-user directory itself: where it is, whether it is safe to use, and whose files are left over.

Commands that only ask a running node need this, and none of the library that runs one.
"""

from __future__ import annotations

import contextlib
import os
import stat
import sys
import tempfile
from errno import EPERM
from pathlib import Path

MAX_LISTED = 4096
"""How many names are listed at a time, in case that something else has filled the directory."""
UNFINISHED = ".new-"
"""Begins the names of files that are not complete yet. Old ones are removed."""


def per_user_directory() -> Path:
    """Returns `$XDG_RUNTIME_DIR/gossipgroups` if that belongs to this user, else `<temp>/gossipgroups-<uid>`.

    So processes with different environments, such as a login session and a cron job, may have different
    directories. They need seeds. Raises `OSError` if there is no temporary directory either.
    """
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    if runtime and not find_runtime_fault():
        return Path(runtime, "gossipgroups")
    # Windows has no user ids, but a temp directory for each user.
    own = f"gossipgroups-{os.geteuid()}" if hasattr(os, "geteuid") else "gossipgroups"
    return Path(tempfile.gettempdir(), own)


def find_runtime_fault() -> str:
    """Returns why `XDG_RUNTIME_DIR` is set, but not used. Empty if it is used, or not set."""
    runtime = os.environ.get("XDG_RUNTIME_DIR", "")
    if not runtime:
        return ""
    if not os.path.isabs(runtime):
        return f"{runtime!r} is not an absolute path"
    try:
        fault = _fault(os.stat(runtime))
    except OSError as error:
        fault = error.strerror
    return f"{runtime}: {fault}" if fault else ""


def make_directory() -> Path:
    """Returns the per-user directory, and makes it if it is missing.

    Raises `OSError` if it cannot be used safely. Its `filename` is the directory, if that could be had.
    """
    path = per_user_directory()
    if not os.path.lexists(path):
        with contextlib.suppress(FileExistsError):
            path.mkdir(mode=0o700)
    return trusted_directory()


def trusted_directory() -> Path:
    """Return the per-user directory after verifying that no other user can create files in it.

    Every reader and writer must go through this check, because the path is predictable and another user may
    have created it first. Raises `FileNotFoundError` if it is missing, and `PermissionError` if it is unsafe.
    """
    path = per_user_directory()
    fault = _fault(os.lstat(path))
    if fault is not None:
        raise OSError(EPERM, fault, str(path))
    return path


def is_gone(pid: int) -> bool:
    """Returns whether no process has this id. One in another PID namespace only looks gone."""
    if sys.platform == "win32":  # there, signal 0 is not only a check, but is sent
        return False
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    except OSError:  # the process exists, and belongs to another user
        return False
    return False


def _fault(found: os.stat_result) -> str | None:
    """Returns why a directory is not safe to use, or `None` if it is."""
    if not stat.S_ISDIR(found.st_mode):
        return "it is not a directory; symbolic links are not followed"
    if hasattr(os, "geteuid"):
        if found.st_uid != os.geteuid():
            return f"it belongs to user id {found.st_uid}, not to {os.geteuid()}"
        if found.st_mode & 0o022:
            return f"others can write to it, its mode is {stat.S_IMODE(found.st_mode):04o}"
    return None
