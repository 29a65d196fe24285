"""The instructions from `exec` until a member with a key has joined, in the checkout and in the last release.

valgrind counts them, so the machine's load does not matter, and each program runs once.
"""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

from sims.interfaces.hosts import url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import INSTRUCTIONS, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent
from sims.nemesis.settings import OLD_RELEASE
from sims.processes.cluster import ROOT, WORKER_TIMEOUT
from sims.scorecard.archive import extract

IN_ASYNCIO = """
import asyncio, os, gossipgroups
async def main():
    async with gossipgroups.get_coordinator({url!r}) as coordinator:
        await coordinator.join_group("start", create=True)
        os._exit(0)
asyncio.run(main())
"""
IN_THREADS = """
import os, gossipgroups
with gossipgroups.get_coordinator({url!r}) as coordinator:
    coordinator.join_group("start", create=True).get()
    os._exit(0)
"""


def _count_instructions(program: str, source: Path, scratch: Path) -> float:
    """Run a program that imports the library from `source`, and joins a new seed."""
    environment = os.environ | {"PYTHONPYCACHEPREFIX": str(scratch), "PYTHONHASHSEED": "0"}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    counts = scratch / "counts"
    valgrind = ["valgrind", "--tool=cachegrind", "--cache-sim=no", f"--cachegrind-out-file={counts}"]
    for prefix in ([], valgrind):  # the first run writes the bytecode
        with open_peer() as peer:
            text = program.format(url=f"{url_of(peer.call(Services.start))}&join_timeout={WORKER_TIMEOUT}")
            subprocess.run([*prefix, sys.executable, "-c", text], cwd=source, env=environment, check=True)
    return float(counts.read_text("utf-8").rpartition("summary:")[2])


def _read_version(source: Path) -> str:
    text = (source / "gossipgroups" / "__init__.py").read_text("utf-8")
    return str(re.findall(r'^__version__ = "(.+)"', text, re.MULTILINE)[0])


def measure(extent: Extent) -> Iterator[Row]:
    with TemporaryDirectory() as folder:
        release, scratch = Path(folder, "release"), Path(folder, "scratch")
        extract(OLD_RELEASE, release, "gossipgroups")
        for host, program in (("asyncio", IN_ASYNCIO), ("threads", IN_THREADS)):
            ours, theirs = (_count_instructions(program, source, scratch) for source in (ROOT, release))
            yield Row(f"a start and a join, {host}", INSTRUCTIONS, [ours], _read_version(release), [theirs])
