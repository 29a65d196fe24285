"""Compare the CPU time of `python -m sims run --html` with that of the same run through `sims.replay`.

All arguments are passed to `python -m sims run`. The replay checks all invariants and prints its events, but
not its datagrams.

    \b
    python -m sims.run.speedup --nodes 200 --zones 3 --loss 2% --cut zone3:60s
"""

from __future__ import annotations

import resource
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import click


def cpu_seconds(module: str, *arguments: str, quiet: bool = False) -> float:
    """Run a module, and return the user and system CPU time that it took, including start-up."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, "-m", module, *arguments]
    result = subprocess.run(command, stdout=subprocess.PIPE if quiet else None, text=True, check=False)
    if result.returncode:
        last_line = (result.stdout or "").rstrip().rpartition("\n")[2]
        raise click.ClickException(f"{module} exited with status {result.returncode}. {last_line}".strip())
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


@click.command(help=__doc__, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def main(arguments: tuple[str, ...]) -> None:
    """Run both commands in turn and print their CPU times."""
    with TemporaryDirectory() as folder:
        page, schedule = str(Path(folder, "run.html")), str(Path(folder, "run.json"))
        run = cpu_seconds("sims", "run", "--html", page, *arguments, "--schedule", schedule)
        replay = cpu_seconds("sims.replay", schedule, "--no-datagrams", quiet=True)
    click.echo(f"\nCPU time: run {run:.1f} s, replay {replay:.1f} s, ratio {run / replay:.2f}")


if __name__ == "__main__":
    main(prog_name="python -m sims.run.speedup")
