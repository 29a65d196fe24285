"""Play everyday situations in virtual time, and compare their figures with those of releases.

Plays the named clusters, or all of them. Exits with status 1 if a row is missing, or is worse than in a
baseline without a reason in sims/scorecard/baselines/reasons.toml.

A figure is worse if it has lost more than both its tolerance and its noise. A cluster that looks worse plays
on, for up to three rounds. sims/scorecard/README.md has the rules, the resolution and the rate of false
alarms.
"""

import sys
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options
from sims.scorecard.archive import CommitUnavailable
from sims.scorecard.calibration import count_false_alarms, find_misses
from sims.scorecard.clusters import CLUSTERS
from sims.scorecard.commit import play_commit
from sims.scorecard.play import list_cases, play_cases
from sims.scorecard.reasons import Reason, Subject, load_reasons
from sims.scorecard.report import describe, describe_calibration, describe_small_steps, tabulate
from sims.scorecard.rounds import play_and_confirm
from sims.scorecard.scores import Scores, cluster_of, load_baselines, load_scores, newest_release, save_scores
from sims.scorecard.verdicts import find_differences, find_missing_rows, find_newer_clusters, find_small_steps
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand

TRIALS = 200
"""The number of bootstrap samples, and of splits, in a calibration."""


@click.command(
    cls=LongCommand, script="sims.scorecard", help=__doc__, epilog=f"Clusters: {', '.join(CLUSTERS)}."
)
@click.argument("clusters", nargs=-1, type=click.Choice(list(CLUSTERS)), metavar="[CLUSTER]...")
@click.option("--max-nodes", type=click.IntRange(3), help="Unless clusters are named, play none larger.")
@click.option("--rounds", type=click.IntRange(1), default=1, show_default=True, help="Each has 1 to 4 seeds.")
@click.option("--first-seed", type=click.IntRange(0), default=1, show_default=True)
@click.option("--commit", help="Play the library of this commit instead of the working tree's.")
@click.option(
    "--against",
    multiple=True,
    metavar="RELEASE|FILE",
    help="Compare with this stored baseline or saved run, instead of all stored baselines. Repeatable.",
)
@click.option(
    "--load",
    multiple=True,
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Read a saved run instead of playing. If repeated, each cluster comes from its last file.",
)
@click.option("--save", type=click.Path(dir_okay=False, writable=True, path_type=Path), help="Save the run.")
@click.option("--verbose", is_flag=True, help="Print false failures, warnings and errors.")
@click.option(
    "--calibrate",
    is_flag=True,
    help="Print the resolution and false alarms of the newest baseline, or of --against. Plays nothing.",
)
@options
def main(  # noqa: PLR0913  (one per option)
    *,
    clusters: tuple[str, ...],
    max_nodes: int | None,
    rounds: int,
    first_seed: int,
    commit: str | None,
    against: tuple[str, ...],
    load: tuple[Path, ...],
    save: Path | None,
    verbose: bool,
    calibrate: bool,
    where: Where,
) -> None:
    if commit and (load or where.dask):
        raise click.UsageError(f"cannot play commit {commit} with --load or --dask; omit one of the options")
    if calibrate and (commit or load or save):
        raise click.UsageError(
            "cannot calibrate with --commit, --load or --save; name a saved run with --against"
        )
    if save and not save.parent.is_dir():
        raise click.UsageError(f"cannot save to {save}: its directory is missing; create it first")

    def play(names: Sequence[str], numbers: range) -> Scores:
        cases = list_cases(dict.fromkeys(names), first_seed, numbers)
        if commit:
            return play_commit(commit, cases, where.jobs, verbose=verbose)
        return play_cases(cases, where, verbose=verbose)

    try:
        stored = load_baselines()
        reasons = load_reasons(stored)
        baselines = {name: _find_baseline(name, stored) for name in against or stored}
        if calibrate:
            for name in against or [newest_release(stored)]:
                _calibrate(name, baselines[name], clusters)
            return
        if load:
            scores = _merge_runs(load, clusters)
        else:
            fitting = [name for name in CLUSTERS if not max_nodes or CLUSTERS[name].setup.size <= max_nodes]
            announce(
                "sims.scorecard",
                f"{counted(rounds, 'round')} of {counted(len(clusters or fitting), 'cluster')}",
            )
            scores = play_and_confirm(play, clusters or fitting, rounds, baselines, reasons)
    except (ChildProcessError, CommitUnavailable, ValueError) as error:
        raise click.UsageError(str(error)) from None
    if save:
        save_scores(scores, save)
    sys.exit(0 if _report(scores, baselines, reasons) else 1)


def _find_baseline(name: str, stored: Mapping[str, Scores]) -> Scores:
    if name in stored:
        return stored[name]
    if Path(name).is_file():
        return load_scores(Path(name))
    raise ValueError(
        f"cannot find the baseline {name!r}; name a saved run, or one of {', '.join(stored)}. "
        "For another release, first save its run with --commit COMMIT --save FILE"
    )


def _merge_runs(paths: Sequence[Path], clusters: Sequence[str]) -> Scores:
    """Return the rows of each cluster from the last file that has any."""
    runs = {cluster_of(row): run for run in map(load_scores, paths) for row in run}
    if missing := set(clusters) - runs.keys():
        raise ValueError(f"cannot load cluster {min(missing)}: no file has it; play it without --load")
    return {
        row: runs[name][row] for name in clusters or runs for row in runs[name] if cluster_of(row) == name
    }


def _calibrate(name: str, baseline: Scores, clusters: Sequence[str]) -> None:
    if missing := set(clusters) - set(map(cluster_of, baseline)):
        raise ValueError(f"cannot calibrate cluster {min(missing)}: {name} lacks it; name another baseline")
    rows = {row: baseline[row] for row in baseline if not clusters or cluster_of(row) in clusters}
    alarms = count_false_alarms(rows, TRIALS)
    click.echo("\n".join(describe_calibration(name, list(find_misses(rows, TRIALS)), alarms)))


def _report(scores: Scores, baselines: Mapping[str, Scores], reasons: Mapping[Subject, Reason]) -> bool:
    """Print the comparison with the failures last, and return whether there are none."""
    click.echo(tabulate(scores).text())
    differences = sorted(
        find_differences(scores, baselines, reasons), key=lambda each: (each.is_worse, each.fails)
    )
    failed = {difference.subject.row for difference in differences if difference.fails}
    excused = {difference.subject.row for difference in differences if difference.is_worse} - failed
    missing = list(find_missing_rows(scores, baselines))
    summary = (
        f"{len(scores)} rows against {', '.join(baselines)}: "
        f"{len(failed)} worse without a reason, {len(excused)} with one"
    )
    steps = describe_small_steps(find_small_steps(scores, baselines))
    skipped = [
        f"skipping {cluster} against {name}, which has no {kind}"
        for name, baseline in baselines.items()
        for cluster, kind in sorted(find_newer_clusters(scores, baseline).items())
    ]
    click.echo("\n".join([*skipped, *steps, *map(describe, differences), summary, *missing]))
    return not (failed or missing)


if __name__ == "__main__":
    main()
