"""Finds the installed systems and their versions."""

import subprocess
import sys
from dataclasses import dataclass

import gossipgroups

SUBJECT = "gossipgroups"
PEERS = ("serf", "kinship")
VERSION_TIMEOUT = 60.0


@dataclass(frozen=True, slots=True)
class System:
    """An installed system. `name` is the heading of its column."""

    name: str
    version: str
    python: str = sys.executable
    """The interpreter of its workers."""
    folder: str | None = None
    """For another version of gossipgroups, the directory that contains its package."""

    @property
    def adapter(self) -> str:
        """The name of its adapter's module."""
        return self.name if self.folder is None else SUBJECT

    @property
    def has_queries(self) -> bool:
        """Whether its adapter is a `QueryAdapter`."""
        return self.name != "kinship"


def find(peers: tuple[str, ...], kinship_python: str) -> tuple[list[System], dict[str, str]]:
    """Return gossipgroups and the installed peers, and the reason for skipping each other peer."""
    systems = [System(SUBJECT, gossipgroups.__version__)]
    skipped = {}
    if "serf" in peers:
        if version := _first_line("serf", "version"):
            systems.append(System("serf", version.removeprefix("Serf v")))
        else:
            skipped["serf"] = "cannot run `serf version`; install Serf (Debian package serf)"
    if "kinship" in peers:
        if version := _first_line(kinship_python, "-c", "import kinship; print(kinship.__version__)"):
            systems.append(System("kinship", version, kinship_python))
        else:
            skipped["kinship"] = (
                f"{kinship_python} cannot import it; run `pip install kinship`, or set --kinship-python"
            )
    return systems, skipped


def _first_line(*command: str) -> str | None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=True, timeout=VERSION_TIMEOUT)
    except OSError, subprocess.SubprocessError:
        return None
    return done.stdout.partition("\n")[0]
