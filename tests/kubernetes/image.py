"""The stand-in for a container image: this interpreter, its packages, and a copy of the source."""

import os
import shutil
import stat
import subprocess
import sys
from pathlib import Path
from shlex import quote

from sims.scorecard.archive import extract
from tests.kubernetes.control_plane import STATE, run

ROOT = Path(__file__).parents[2]
EXAMPLES = "examples/kubernetes"

_SOURCE = STATE / "source"
_BYTECODE = STATE / "bytecode"

WORKING_DIRECTORY = _SOURCE / EXAMPLES


def environment():
    return {
        "PATH": os.environ["PATH"],
        "PYTHONPATH": str(_SOURCE),
        "PYTHONPYCACHEPREFIX": str(_BYTECODE),
        "TZ": "UTC",
    }


def build(commit):
    """Copy the library and the worker from a commit, or with `None` from the working tree."""
    directories = "gossipgroups", EXAMPLES
    if commit:
        extract(commit, _SOURCE, *directories)
    else:
        for directory in directories:
            shutil.copytree(ROOT / directory, _SOURCE / directory)
    _compile_bytecode()


def _compile_bytecode():
    """Fill a cache that all pods share, because they may not write to the installed packages."""
    imports = "import gossipgroups.cli.node.run, uvicorn, worker; from gossipgroups import Coordinator"
    subprocess.run([sys.executable, "-c", imports], cwd=WORKING_DIRECTORY, env=environment(), check=True)
    run("chmod", "-R", "a+w", _BYTECODE)


def mount_commands():
    """Yield the shell commands that make the image reachable for any user, in a pod's mount namespace.

    Its directories may lie below private ones, such as root's home or tox's work directory. Each of those is
    covered with an empty file system, into which only the image is mounted again.
    """
    directories = dict(enumerate(sorted({Path(sys.prefix), Path(sys.base_prefix)}), start=3))
    for descriptor, directory in directories.items():
        yield f"exec {descriptor}< {quote(str(directory))}"
    covered = set()
    for descriptor, directory in directories.items():
        private = [parent for parent in directory.parents if not parent.stat().st_mode & stat.S_IXOTH]
        for parent in reversed(private):
            if parent not in covered:
                covered.add(parent)
                yield f"mount --mkdir -t tmpfs -o mode=755 tmpfs {quote(str(parent))}"
        if private:
            yield f"mount --mkdir --no-canonicalize --bind /proc/self/fd/{descriptor} {quote(str(directory))}"
