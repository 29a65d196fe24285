"""The command `python -m sims.calling`."""

from __future__ import annotations

import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial

import click
import trio

from gossipgroups.errors import first_exception
from gossipgroups.simulator.tables import Table
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.scripts.extras import require

# Before the import of gossipgroups.calling, whose own advice is for an installed package.
require("httpx2")
require("uvicorn")

from sims.calling import cost, faults, haproxy, sealing  # noqa: E402
from sims.processes.cluster import WorkerFailed  # noqa: E402
from sims.processes.namespaces import unavailable_reason  # noqa: E402

HELP = """Measure the CPU time that the transports and the seal add, and count failed requests beside HAProxy.

The faults are skipped without HAProxy or network namespaces, which require root and iproute2.
"""


@click.command(cls=LongCommand, script="sims.calling", help=HELP, context_settings={"show_default": True})
@click.option("--only", type=click.Choice(["cost", "faults"]), help="Run one part.")
@click.option(
    "--members",
    type=click.IntRange(1, 1000),
    multiple=True,
    default=(4, 300),
    help="Group size, for the cost.",
)
@click.option("--batches", type=click.IntRange(2), default=50, help="Pairs of batches per case.")
@click.option("--batch-size", type=click.IntRange(1), default=50, help="Requests per batch.")
@click.option(
    "--fault",
    "fault_names",
    type=click.Choice(list(faults.FAULTS)),
    multiple=True,
    default=tuple(faults.FAULTS),
    help="A fault to inject.",
)
@click.option("--rounds", type=click.IntRange(1), default=5, help="Repetitions of each fault.")
@click.option("--seconds", type=click.FloatRange(0, 3600), default=10.0, help="Duration of each fault.")
@click.option("--haproxy", "program", default="haproxy", help="HAProxy's program.")
@click.option("--markdown", is_flag=True, help="Print the tables as Markdown.")
def main(  # noqa: PLR0913
    *,
    only: str | None,
    members: tuple[int, ...],
    batches: int,
    batch_size: int,
    fault_names: tuple[str, ...],
    rounds: int,
    seconds: float,
    program: str,
    markdown: bool,
) -> None:
    """Run the benchmarks and print the results."""

    def show(table: Table) -> None:
        click.echo(table.markdown() if markdown else table.text())

    obstacle = None if only == "cost" else _obstacle_to_faults(program)
    if obstacle and only == "faults":
        raise click.ClickException(f"cannot inject faults: {obstacle}")
    announce("sims.calling", f"only the {only}" if only else "the cost and the faults")
    if obstacle:
        click.echo(f"skipping the faults: {obstacle}", err=True)
    try:
        if only != "faults":
            show(cost.table(cost.measure(sorted(set(members)), batches, batch_size), batches, batch_size))
            show(sealing.measure(batches, batch_size))
        if only != "cost" and not obstacle:
            version = haproxy.version(program)
            requests = trio.run(_until_signal, partial(faults.measure, program, fault_names, rounds, seconds))
            show(faults.table(requests, version, rounds, seconds))
    except* KeyboardInterrupt:  # trio wraps it
        raise click.Abort from None
    except* (WorkerFailed, OSError, subprocess.CalledProcessError) as errors:
        raise click.ClickException(f"benchmark aborted: {first_exception(errors)}") from None


async def _until_signal[T](measure: Callable[[], Awaitable[T]]) -> T:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that the processes and the namespaces are removed."""

    async def interrupt_on_signal() -> None:
        await anext(signals)
        raise KeyboardInterrupt

    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGHUP) as signals:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(interrupt_on_signal)
            result = await measure()
            nursery.cancel_scope.cancel()
    return result


def _obstacle_to_faults(program: str) -> str | None:
    if shutil.which(program) is None:
        return f"{program!r} is not a program; install Debian's haproxy, or give its path with --haproxy"
    return unavailable_reason()


if __name__ == "__main__":
    main(prog_name="python -m sims.calling")
