"""Makes other versions of gossipgroups available as systems: a checkout, or a revision of this repository."""

import io
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from zipfile import ZipFile

from sims.peers.systems import PEERS, SUBJECT, VERSION_TIMEOUT, System
from sims.processes.cluster import ROOT

DESCRIBE = """
import json, sys
sys.path.insert(0, sys.argv[1])
import gossipgroups
print(json.dumps([gossipgroups.__version__, hasattr(gossipgroups.Coordinator, "ask")]))
"""


class UnusableVersion(Exception):
    """A version cannot be found or imported."""


@contextmanager
def open_versions(sources: Iterable[str]) -> Iterator[list[System]]:
    """Yield a system for each directory or git revision. Raises `UnusableVersion`."""
    with tempfile.TemporaryDirectory(prefix="peers-versions-") as scratch:
        systems: list[System] = []
        for source in dict.fromkeys(sources):
            name, folder = source, Path(source).expanduser().resolve()
            if (folder / SUBJECT / "__init__.py").is_file():
                name = folder.name
            else:
                folder = _extract(source, Path(scratch, str(len(systems))))
            while name in (SUBJECT, *PEERS, *(system.name for system in systems)):
                name += "'"
            described = _run(f"cannot import {source!r}", sys.executable, "-c", DESCRIBE, str(folder))
            version, has_messages = json.loads(described)
            if not has_messages:
                raise UnusableVersion(f"{source!r} lacks the API that is measured; choose 0.3.0 or later")
            systems.append(System(name, version, folder=str(folder)))
        yield systems


def _extract(revision: str, folder: Path) -> Path:
    failure = f"{revision!r} is neither a directory that contains {SUBJECT}/ nor a git revision"
    archive = _run(failure, "git", "archive", "--format=zip", "--end-of-options", revision, SUBJECT)
    with ZipFile(io.BytesIO(archive)) as files:
        files.extractall(folder)
    return folder


def _run(failure: str, *command: str) -> bytes:
    try:
        done = subprocess.run(command, cwd=ROOT, capture_output=True, check=False, timeout=VERSION_TIMEOUT)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UnusableVersion(f"{failure}: {error}") from None
    if done.returncode:
        last_line = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise UnusableVersion(f"{failure}: {last_line}")
    return done.stdout
