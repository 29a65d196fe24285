"""The CPU time from the start of a process until it has joined a group: `python -m sims.startup`."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import click

from gossipgroups.formatting.text import counted
from gossipgroups.simulator.tables import Table

WORKER = """
import time
from gossipgroups import get_coordinator

with get_coordinator("gossip:///startup?bind=127.0.0.1:0", "worker", seeds=()) as coordinator:
    coordinator.join_group("workers", create=True).get()
    print(time.process_time())
"""
FORKING_PARENT = f"""
import multiprocessing
import sys

context = multiprocessing.get_context("forkserver")
context.set_forkserver_preload(sys.argv[1:])
child = context.Process(target=exec, args=({WORKER!r}, dict()))
child.start()
child.join()
sys.exit(child.exitcode)
"""
RUNTIME_MODULE = "gossipgroups.blocking"
"""What `from gossipgroups import get_coordinator` imports."""


def measure(cache: Path, *arguments: str) -> float:
    """Run Python with only the bytecode in `cache`, and return its worker's CPU time in milliseconds."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("GOSSIPGROUPS_")}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    environment["PYTHONPYCACHEPREFIX"] = str(cache)
    return 1000 * float(subprocess.check_output([sys.executable, *arguments], env=environment))


def copy_standard_library(cache: Path, destination: Path) -> None:
    """Copy the part of a bytecode cache that every installation of Python has."""
    library = Path(sysconfig.get_path("stdlib"))
    inside_cache = library.relative_to(library.anchor)
    packages = shutil.ignore_patterns("site-packages", "dist-packages")
    shutil.copytree(cache / inside_cache, destination / inside_cache, ignore=packages)


def prepare_cases(folder: Path) -> dict[str, Callable[[], float]]:
    """Fill two bytecode caches in `folder`, and return the measurement for each kind of process."""
    complete, standard_only = folder / "complete", folder / "standard"
    cases: dict[str, Callable[[], float]] = {"with bytecode": partial(measure, complete, "-c", WORKER)}
    if "forkserver" in multiprocessing.get_all_start_methods():
        fork = partial(measure, complete, "-c", FORKING_PARENT)
        cases["forked, with only the package preloaded"] = partial(fork, "gossipgroups")
        cases["forked, with get_coordinator preloaded"] = partial(fork, RUNTIME_MODULE)
    for warm_up in cases.values():
        warm_up()
    copy_standard_library(complete, standard_only)
    return {"without bytecode": partial(measure, standard_only, "-B", "-c", WORKER), **cases}


@click.command(help=__doc__)
@click.option("--runs", type=click.IntRange(1), default=9, show_default=True, help="Processes of each kind.")
def main(runs: int) -> None:
    """Run the benchmark and print the results."""
    with TemporaryDirectory() as folder:
        cases = prepare_cases(Path(folder))
        samples: dict[str, list[float]] = {name: [] for name in cases}
        for _ in range(runs):  # in turns, so that a change in the machine's load affects all cases
            for name, run in cases.items():
                samples[name].append(run())
    rows = tuple((name, median(times), min(times), max(times)) for name, times in samples.items())
    title = f"CPU time until the join, in {counted(runs, 'run')}"
    click.echo(Table(title, ("process", "median, ms", "min", "max"), rows).text())


if __name__ == "__main__":
    main()
