"""The CPU time from the start of a process until it has joined a group."""

import os
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from pathlib import Path
from tempfile import TemporaryDirectory

from gossipgroups import get_coordinator
from sims.interfaces.baselines import generate_key, run_redis
from sims.interfaces.hosts import CLUSTER, url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, compare_programs

IN_ASYNCIO = """
import asyncio, gossipgroups
async def main():
    async with gossipgroups.get_coordinator({url!r}) as coordinator:
        await coordinator.join_group("start", create=True)
        print(flush=True)
asyncio.run(main())
"""
IN_THREADS = """
import time, gossipgroups
with gossipgroups.get_coordinator({url!r}) as coordinator:
    coordinator.join_group("start", create=True).get()
    print(time.process_time(), flush=True)
"""
IN_TRIO = """
import trio, gossipgroups
async def main():
    async with gossipgroups.open_coordinator("new", seeds={seed!r}, cluster={cluster!r}) as coordinator:
        await coordinator.join_group("start", create=True)
        print(flush=True)
trio.run(main)
"""
IN_TOOZ = """
from tooz import coordination
driver = coordination.get_coordinator({url!r}, b"new")
driver.start()
driver.join_group_create(b"start")
print(flush=True)
driver.stop()
"""
IN_KINSHIP = """
import os, kinship.blocking
config = kinship.Config.lan(name=str(os.getpid()), bind="127.0.0.1:0", keys=[{key!r}])
cluster = kinship.blocking.Cluster(config).start()
cluster.join([{seed!r}])
print(flush=True)
os._exit(0)
"""
FORKING_PARENT = """
import multiprocessing, sys
context = multiprocessing.get_context("forkserver")
context.set_forkserver_preload(sys.argv[1:])
child = context.Process(target=exec, args=({worker!r}, dict()))
child.start()
child.join()
sys.exit(child.exitcode)
"""
USUAL_START = "a new process"


def _run_with_bytecode(cache: Path, *arguments: str) -> float:
    """Run Python with only the bytecode in `cache`, and return the CPU seconds that its worker prints."""
    environment = os.environ | {"PYTHONPYCACHEPREFIX": str(cache)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    return float(subprocess.check_output([sys.executable, *arguments], env=environment))


def _copy_standard_library(cache: Path, destination: Path) -> None:
    """Copy the part of a bytecode cache that every installation of Python has."""
    library = Path(sysconfig.get_path("stdlib"))
    inside_cache = library.relative_to(library.anchor)
    packages = shutil.ignore_patterns("site-packages", "dist-packages")
    shutil.copytree(cache / inside_cache, destination / inside_cache, ignore=packages)


def prepare_deployments(folder: Path, url: str) -> dict[str, Callable[[], float]]:
    """Fill two bytecode caches in `folder`, and return the measurement for each way to start a worker."""
    complete, standard_only = folder / "complete", folder / "standard"
    worker = IN_THREADS.format(url=url)
    fork = partial(_run_with_bytecode, complete, "-c", FORKING_PARENT.format(worker=worker))
    cases: dict[str, Callable[[], float]] = {
        USUAL_START: partial(_run_with_bytecode, complete, "-c", worker),
        "forked, with only the package preloaded": partial(fork, "gossipgroups"),
        "forked, with `get_coordinator` preloaded": partial(fork, get_coordinator.__module__),
    }
    for warm_up in cases.values():
        warm_up()
    _copy_standard_library(complete, standard_only)
    return {"without bytecode": partial(_run_with_bytecode, standard_only, "-B", "-c", worker), **cases}


def _compare_deployments(url: str, rounds: int) -> Iterator[Row]:
    with TemporaryDirectory() as folder:
        cases = prepare_deployments(Path(folder), url)
        samples: dict[str, list[float]] = {name: [] for name in cases}
        for _, (name, start) in product(range(rounds), cases.items()):
            samples[name].append(start())
    usual = samples.pop(USUAL_START)
    for name, seconds in samples.items():
        yield Row(f"threads, {name}", CPU, seconds, USUAL_START, usual)


def measure(extent: Extent) -> Iterator[Row]:
    """The baselines always join one other member, so they are floors at the large size."""
    members, key = extent.choose(1, 1, 10_000), generate_key()
    with open_peer() as peer, run_redis() as redis:
        seed = peer.call(Services.start)
        peer.call(Services.host, "others", members)
        url = url_of(seed)
        texts = {
            "asyncio": IN_ASYNCIO.format(url=url),
            "threads": IN_THREADS.format(url=url),
            "trio": IN_TRIO.format(seed=seed, cluster=CLUSTER),
            "kinship": IN_KINSHIP.format(seed=peer.call(Services.start_kinship, key), key=key),
            "tooz": IN_TOOZ.format(url=url),
            "tooz on Redis": IN_TOOZ.format(url=redis.tooz_url),
        }
        programs = {name: [sys.executable, "-c", text] for name, text in texts.items()}
        timings = compare_programs(programs, extent.rounds)
        among = f", among {members:,} members" if members > 1 else ""
        for host in ("asyncio", "threads", "trio"):
            yield timings.row(host + among, host, "kinship")
        yield timings.row("tooz" + among, "tooz", "tooz on Redis")
        yield from _compare_deployments(url, extent.rounds)
