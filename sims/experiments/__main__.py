"""`python -m sims.experiments [NAMES]`: runs the named experiments in sequence, or all of them."""

from __future__ import annotations

from pathlib import Path

import click

from gossipgroups.testing.sweep import Where, options
from sims.experiments import NAMES, load
from sims.experiments.experiment import (
    MAX_NODES,
    PLOT,
    REPETITIONS,
    RESULTS,
    RESUME,
    ROWS,
    RUN,
    TABLES,
    Scale,
    Unsupported,
)


@click.command(help="Run the named experiments, or all, and write their tables and plots.")
@click.argument("names", nargs=-1, type=click.Choice(NAMES))
@click.option("--quick", is_flag=True, help="Use fewer, shorter runs for approximate results.")
@click.option("--seed", type=click.IntRange(0), default=0, show_default=True, help="The first seed.")
@click.option("--out", type=click.Path(file_okay=False, path_type=Path), default=RESULTS, show_default=True)
@click.option("--resume", is_flag=True, help=RESUME)
@REPETITIONS
@MAX_NODES
@options
def main(
    *,
    names: tuple[str, ...],
    quick: bool,
    seed: int,
    out: Path,
    resume: bool,
    repetitions: int | None,
    max_nodes: int | None,
    where: Where,
) -> None:
    """Run experiments."""
    scale = Scale(quick, seed, repetitions=repetitions, max_nodes=max_nodes)
    for name in names or NAMES:
        try:
            load(name).carry_out(scale, where, out / name, resume=resume, label=name)
        except Unsupported as error:
            if names:
                raise
            click.echo(f"{name} skipped: {error.message}", err=True)
        else:
            click.echo(f"{out / name}: {ROWS}, {RUN}, {TABLES}, {PLOT}")


if __name__ == "__main__":
    main()
