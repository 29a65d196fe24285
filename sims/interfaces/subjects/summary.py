"""The rows of other sections that the manual shows first."""

from collections.abc import Iterator
from contextlib import ExitStack

from sims.interfaces.rows import CPU, Row
from sims.interfaces.subjects import (
    commands,
    doors,
    messages,
    named_keys,
    pacing,
    periodic,
    probes,
    reads,
    stop,
)
from sims.interfaces.timing import Extent


def measure(extent: Extent) -> Iterator[Row]:
    yield from pacing.measure(extent)
    with ExitStack() as stack:
        rows = messages.Askers(stack, extent).compare_concurrent_asks()
        yield from (row for row in rows if row.measure == CPU)
    with ExitStack() as stack:
        readers = reads.Readers(stack, extent.choose(3, 10, 50), extent.rounds)
        in_asyncio, *_ = readers.compare_read("get_members", reads.GROUP)
        of_function, _ = readers.compare_owners()
    yield in_asyncio
    yield of_function
    yield from commands.compare_commands(extent.choose(100, 10_000, 20_000), ["`members`"], extent.rounds)
    yield from _measure_operation(extent)


def _measure_operation(extent: Extent) -> Iterator[Row]:
    rounds = extent.rounds
    yield from periodic.compare_ticks("asyncio", extent.choose(3, 100, 1000), rounds)
    with ExitStack() as stack:
        fleet = named_keys.Fleet(stack, extent.choose(300, 10_000, 100_000), rounds)
        yield from fleet.compare_changes()
        *_, cordon = fleet.compare_calls()
    yield cordon
    yield probes.compare_probes(2, extent.choose(10, 5000, 10_000), rounds)
    first_job, _ = doors.compare_cold_starts(3)
    yield first_job
    yield stop.compare_stops("asyncio", extent.choose(4, 64, 640), rounds)
