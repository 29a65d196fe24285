"""`python -m sims.experiments [NAMES]`: runs the named experiments in sequence, or all of them."""

from pathlib import Path

import click

from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options
from sims.experiments import NAMES, load
from sims.experiments.experiment import (
    MAX_NODES,
    REPETITIONS,
    RESULTS,
    RESUME,
    Scale,
    Unsupported,
    describe_files,
    resumable,
)
from sims.experiments.journal import CASES
from sims.scripts.catalogue import announce
from sims.scripts.extras import require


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
    require("matplotlib")
    announce("sims.experiments", counted(len(names or NAMES), "experiment"))
    is_past_interruption = False
    for name in names or NAMES:
        # The interrupted run never reached the later folders, so their results are from an older one.
        was_interrupted = (out / name / CASES).exists()
        resumes = resume and (was_interrupted or not is_past_interruption)
        is_past_interruption |= was_interrupted
        try:
            with resumable("sims.experiments"):
                load(name).carry_out(scale, where, out / name, resume=resumes, label=name)
        except Unsupported as error:
            if names:
                raise
            click.echo(f"{name} skipped: {error.message}", err=True)
        else:
            click.echo(describe_files(out / name))


if __name__ == "__main__":
    main()
