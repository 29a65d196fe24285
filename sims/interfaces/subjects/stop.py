"""The CPU time of a process that runs shards, from SIGTERM until it has exited.

In the baseline, the same program leaves its coordinator's block by itself, when its input ends.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from itertools import product

from sims.interfaces.hosts import CLUSTER, url_of
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, cpu_time_of
from sims.processes.cluster import WorkerFailed

PROGRAM = """
import asyncio, itertools, os, sys, trio, gossipgroups
url, seed, cluster, host, shards = *sys.argv[1:-1], int(sys.argv[-1])
starts = itertools.count(1)

def note_start():
    if next(starts) == shards:
        print(flush=True)

async def job(shard):
    note_start()
    await (trio if host == "trio" else asyncio).sleep(600)

def job_in_thread(shard, stop):
    note_start()
    stop.wait()

async def in_asyncio():
    async with gossipgroups.get_coordinator(url) as coordinator:
        await coordinator.join_group("stop", create=True)
        task = asyncio.create_task(gossipgroups.run_shards(coordinator, "stop", shards, job))
        reader = asyncio.StreamReader()
        await task.get_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        await reader.read()

async def in_trio():
    async with gossipgroups.open_coordinator("new", seeds=seed, cluster=cluster) as coordinator:
        await coordinator.join_group("stop", create=True)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(gossipgroups.run_shards, coordinator, "stop", shards, job)
            await trio.lowlevel.wait_readable(0)
            nursery.cancel_scope.cancel()

def in_threads():
    with gossipgroups.get_coordinator(url) as coordinator:
        coordinator.join_group("stop", create=True).get()
        gossipgroups.start_shards(coordinator, "stop", shards, job_in_thread)
        os.read(0, 1)

if host == "asyncio":
    asyncio.run(in_asyncio())
elif host == "trio":
    trio.run(in_trio)
else:
    in_threads()
"""


def _time_stop(command: list[str], *, is_signalled: bool) -> float:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        assert program.stdin is not None
        assert program.stdout is not None
        program.stdout.readline()
        used = cpu_time_of([program.pid])
        if is_signalled:
            program.terminate()
        else:
            program.stdin.close()
        os.waitid(os.P_PID, program.pid, os.WEXITED | os.WNOWAIT)  # a zombie still has its clock
        used = cpu_time_of([program.pid]) - used
    if program.returncode != (-signal.SIGTERM if is_signalled else 0):
        raise WorkerFailed(f"a program that should stop exited with status {program.returncode}")
    return used


def compare_stops(host: str, shards: int, rounds: int) -> Row:
    ours, theirs = [], []
    with open_peer() as peer:
        seed = peer.call(Services.start)
        command = [sys.executable, "-c", PROGRAM, url_of(seed), seed, CLUSTER, host, str(shards)]
        for _ in range(rounds):
            ours.append(_time_stop(command, is_signalled=True))
            theirs.append(_time_stop(command, is_signalled=False))
    return Row(f"SIGTERM, {host}, {shards:,} shards", CPU, ours, "an exit", theirs)


def measure(extent: Extent) -> Iterator[Row]:
    for shards, host in product(extent.choose([4], [64, 640], [1024]), ("asyncio", "trio", "threads")):
        yield compare_stops(host, shards, extent.rounds)
