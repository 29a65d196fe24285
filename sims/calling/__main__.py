"""The command `python -m sims.calling`."""

import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable
from functools import partial

import click
import trio

from gossipgroups.errors import first_exception
from gossipgroups.formatting.text import counted
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand
from sims.scripts.extras import require

# Before the import of gossipgroups.calling, whose own advice is for an installed package.
require("httpx2")
require("uvicorn")

from sims.calling import faults, haproxy  # noqa: E402
from sims.processes.cluster import WorkerFailed  # noqa: E402
from sims.processes.namespaces import unavailable_reason  # noqa: E402

HELP = """Count the requests that fail during faults, through a transport and through HAProxy.

It needs HAProxy and network namespaces, which require root and iproute2.
"""


@click.command(cls=LongCommand, script="sims.calling", help=HELP, context_settings={"show_default": True})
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
@click.option("--markdown", is_flag=True, help="Print the table as Markdown.")
def main(*, fault_names: tuple[str, ...], rounds: int, seconds: float, program: str, markdown: bool) -> None:
    """Run the benchmark and print the results."""
    announce("sims.calling", f"{counted(len(fault_names), 'fault')} in {counted(rounds, 'round')}")
    if obstacle := _obstacle_to_faults(program):
        raise click.ClickException(f"cannot inject faults: {obstacle}")
    try:
        version = haproxy.version(program)
        requests = trio.run(_until_signal, partial(faults.measure, program, fault_names, rounds, seconds))
    except* KeyboardInterrupt:  # trio wraps it
        raise click.Abort from None
    except* (WorkerFailed, OSError, subprocess.CalledProcessError) as errors:
        raise click.ClickException(f"benchmark aborted: {first_exception(errors)}") from None
    table = faults.table(requests, version, rounds, seconds)
    click.echo(table.markdown() if markdown else table.text())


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
