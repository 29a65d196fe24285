"""The CPU time of simulations, beside the time that they simulate, or beside another tool."""

import resource
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

from gossipgroups import get_coordinator
from gossipgroups.testing import Crash, Schedule
from sims.engine import Simulation
from sims.interfaces.rows import CPU, Row
from sims.interfaces.timing import Extent, time_once
from sims.measures.cluster import make_whole, start_nodes

REAL_TIME = "real time"
IDLE_SECONDS = 10.0


def _time_module(*arguments: str) -> float:
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-m", *arguments], stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def _measure_idle_engine(nodes: int, rounds: int) -> Row:
    simulation = Simulation(seed=1)
    start_nodes(simulation, nodes)
    make_whole(simulation)
    samples = [time_once(partial(simulation.advance, IDLE_SECONDS))[0] for _ in range(rounds)]
    return Row(f"`sims.engine`, {nodes} idle nodes", CPU, samples, REAL_TIME, [IDLE_SECONDS] * rounds)


def _measure_scenario(nodes: int) -> Iterator[Row]:
    """The scenario has a start, a cut and its repair."""
    scenario = ["--nodes", str(nodes), "--cut", "2:60s"]
    with TemporaryDirectory() as folder:
        schedule = str(Path(folder, "run.json"))
        run = _time_module("sims", "run", *scenario, "--schedule", schedule)
        replay = _time_module("sims.replay", schedule, "--no-datagrams")
    simulate = _time_module("gossipgroups.cli", "simulate", *scenario)
    yield Row(f"`sims run`, a cut among {nodes} nodes", CPU, [run], "`sims.replay`", [replay])
    yield Row("`gossipgroups simulate`, the same", CPU, [simulate], "`sims run`", [run])


def _measure_schedule(host_count: int, rounds: int) -> Row:
    hosts = tuple(f"host{number}" for number in range(host_count))
    seconds = 0.0

    async def agent(host: str) -> None:
        async with get_coordinator("gossip://host0,host1?bind=0.0.0.0:7946", host) as coordinator:
            await coordinator.join_group("workers", create=True)
            await coordinator.wait_stopped()

    def note_duration(running_hosts: frozenset[str]) -> None:
        nonlocal seconds
        seconds = trio.current_time()

    def play() -> None:
        Schedule(hosts, (Crash(hosts[-1]),)).play(
            agent, backend="asyncio", after_calm=note_duration, within=30
        )

    play()  # the first play includes imports
    samples = [time_once(play)[0] for _ in range(rounds)]
    return Row(
        f"`Schedule.play`, a crash among {host_count} hosts", CPU, samples, REAL_TIME, [seconds] * rounds
    )


def measure(extent: Extent) -> Iterator[Row]:
    yield _measure_idle_engine(extent.choose(8, 128, 512), extent.rounds)
    yield from _measure_scenario(extent.choose(4, 12, 100))
    yield _measure_schedule(extent.choose(3, 3, 12), extent.rounds)
