"""Three processes run named keys, while their list changes and an operator inspects and cordons them."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

from sims.interfaces.hosts import CLUSTER, open_in_asyncio, open_in_trio, url_of
from sims.interfaces.rows import BYTES, CPU, Row
from sims.interfaces.services import Services
from sims.interfaces.subjects.commands import CLICK, COMMAND
from sims.interfaces.subjects.idle import DRAIN, start_cluster
from sims.interfaces.subjects.jobs import wait_for_balance
from sims.interfaces.subjects.web import compare_endpoints
from sims.interfaces.timing import Extent, compare, compare_programs, cpu_time_of, looped

SECONDS_PER_ROUND = 4
UNCHANGED, GROUP = "an unchanged set", "creating and deleting a group"


class Fleet:
    """The processes of one job."""

    def __init__(self, stack: ExitStack, count: int, rounds: int) -> None:
        self._seed, self._peers = start_cluster(stack, 3)
        self._pids = [peer.pid for peer in self._peers]
        self._size, self._rounds = f"{count:,} keys", rounds
        for peer in self._peers:
            peer.call(Services.start_job, "all", "keys", count)
        wait_for_balance(self._peers, count)
        time.sleep(DRAIN)

    def compare_changes(self) -> Iterator[Row]:
        """The CPU time includes `KeySet.replace`, which reads the whole list."""

        def count_bytes() -> int:
            return sum(peer.call(Services.count_sent_bytes) for peer in self._peers)

        def observe(firsts: list[int]) -> tuple[list[float], list[float]]:
            sent, used = count_bytes(), cpu_time_of(self._pids)
            for first in firsts:
                for peer in self._peers if first else ():
                    peer.call(Services.replace_keys, first)
                time.sleep(1)
            return [(cpu_time_of(self._pids) - used) / len(firsts)], [(count_bytes() - sent) / len(firsts)]

        idle = observe([0] * self._rounds)
        changing = observe(list(range(1, SECONDS_PER_ROUND * self._rounds + 1)))
        for measure, ours, theirs in zip((CPU, BYTES), changing, idle, strict=True):
            yield Row(f"a second with a new key, {self._size}", measure, ours, UNCHANGED, theirs)

    def compare_commands(self) -> Iterator[Row]:
        """Only the command's own CPU time counts."""
        remote = f"gossip://{self._seed}/{CLUSTER}"
        name = self._peers[-1].call(Services.read_name)
        arguments = {
            "`jobs`": ["jobs", "--cluster", CLUSTER],
            "`jobs --json`": ["jobs", "--json", "--cluster", CLUSTER],
            "`jobs --named-key`": ["jobs", "--named-key", "50", remote],
            "`cordon`": ["cordon", name, remote],
            "`uncordon`": ["uncordon", name, remote],
        }
        programs = {what: COMMAND + words for what, words in arguments.items()}
        programs[CLICK] = [sys.executable, "-c", "import click; click.echo()"]
        timings = compare_programs(programs, self._rounds)
        for what in arguments:
            yield timings.row(f"{what}, {self._size}", what, CLICK)

    def compare_calls(self) -> Iterator[Row]:
        """The caller cordons itself. It runs no keys, so this is the cost of a cordon without a handover."""

        async def cordon(coordinator: Any) -> None:
            await coordinator.cordon()
            await coordinator.uncordon()

        def cordon_in_thread() -> None:
            blocking.cordon().get()
            blocking.uncordon().get()

        def create_and_delete() -> None:
            blocking.create_group("floor").get()
            blocking.delete_group("floor").get()

        with (
            open_in_asyncio(url_of(self._seed)) as (blocking, run),
            open_in_trio(self._seed) as (in_trio, run_in_trio),
        ):
            yield from compare_endpoints(blocking, run, self._size, self._rounds)
            operations = {
                "asyncio": lambda: run(cordon(blocking)),
                "trio": lambda: run_in_trio(cordon(in_trio)),
                "threads": cordon_in_thread,
            }
            batches = {name: looped(one) for name, one in {**operations, GROUP: create_and_delete}.items()}
            timings = compare(batches, self._rounds, self._pids, seconds=0.05)
        for host in operations:
            yield timings.row(f"`cordon` and `uncordon`, {host}, {self._size}", host, GROUP)


def measure(extent: Extent) -> Iterator[Row]:
    for count in extent.choose([300], [1000, 10_000], [100_000]):
        with ExitStack() as stack:
            fleet = Fleet(stack, count, extent.rounds)
            yield from fleet.compare_changes()
            yield from fleet.compare_calls()
            yield from fleet.compare_commands()
