"""The CPU time of each command until its first output. Serf's agent is alone."""

import sys
from collections.abc import Iterator

from sims.interfaces.baselines import run_serf
from sims.interfaces.hosts import CLUSTER
from sims.interfaces.peer import open_peer
from sims.interfaces.rows import Row
from sims.interfaces.services import Services
from sims.interfaces.timing import Extent, compare_programs

CLICK, SERF = "starting click (floor)", "`serf members`"
COMMAND = [sys.executable, "-m", "gossipgroups.cli"]


def compare_commands(
    size: int, commands: list[str], rounds: int, serf_option: str | None = None
) -> Iterator[Row]:
    with open_peer() as peer:
        seed = peer.call(Services.start)
        peer.call(Services.join, "one")
        peer.call(Services.host, "many", size)
        local, remote = ["--cluster", CLUSTER], [f"gossip://{seed}/{CLUSTER}"]
        arguments = {
            "`--version`": ["--version"],
            "`plan`": ["plan", "--nodes", "16"],
            "`groups`": ["groups", *local],
            "`ask`": ["ask", "one", "echo", "1", *remote],
            "`members`": ["members", "many", *local],
            "`members --json`": ["members", "many", "--json", *local],
            "`members` through a seed": ["members", "many", *remote],
        }
        programs = {name: COMMAND + arguments[name] for name in commands}
        programs[CLICK] = [sys.executable, "-c", "import click; click.echo()"]
        if serf_option is not None:
            programs[SERF] = ["serf", "members", serf_option]
        timings = compare_programs(programs, rounds)
    for name in commands:
        yield timings.row(f"{name}, {size:,} members", name, CLICK)
    if serf_option is not None:
        yield timings.row(f"`members`, {size:,} members", "`members`", SERF)


def measure(extent: Extent) -> Iterator[Row]:
    few, many = extent.choose((3, 100), (10, 10_000), (1000, 20_000))
    listings = ["`members`", "`members --json`", "`members` through a seed"]
    with run_serf() as serf_option:
        commands = ["`--version`", "`plan`", "`groups`", "`ask`", *listings]
        yield from compare_commands(few, commands, extent.rounds, serf_option)
    yield from compare_commands(many, listings, extent.rounds)
