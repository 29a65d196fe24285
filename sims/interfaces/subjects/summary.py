"""The rows of other sections that the manual shows first."""

from collections.abc import Iterator
from contextlib import ExitStack

from sims.interfaces.rows import CPU, Row
from sims.interfaces.subjects import commands, messages, pacing, reads
from sims.interfaces.timing import Extent


def measure(extent: Extent) -> Iterator[Row]:
    yield from pacing.measure(extent)
    with ExitStack() as stack:
        rows = messages.Askers(stack, extent).compare_concurrent_asks()
        yield from (row for row in rows if row.measure == CPU)
    for size in extent.choose([3], [10, 50], [50]):
        with ExitStack() as stack:
            readers = reads.Readers(stack, size, extent.rounds)
            in_asyncio, *_ = readers.compare_read("get_members", reads.GROUP)
            of_function, _ = readers.compare_owners()
        yield in_asyncio
        yield of_function
    yield from commands.compare_commands(extent.choose(100, 10_000, 20_000), ["`members`"], extent.rounds)
