"""The command line: records a series of histories, checks saved ones, or plants bugs."""

import os
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NoReturn

import click
import trio

from gossipgroups.formatting.text import counted
from sims.nemesis.bugs import BUGS, OutdatedBug
from sims.nemesis.cluster import Libraries, missing_requirement
from sims.nemesis.faults import FAULTS
from sims.nemesis.history import History, IncompleteHistory
from sims.nemesis.recording import record
from sims.nemesis.settings import OLD_RELEASE, draw_settings
from sims.nemesis.summary import Summary
from sims.nemesis.verdict import Outcome, Verdict
from sims.processes.progress import open_progress
from sims.scorecard.archive import CommitUnavailable, extract
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand, resume_advice

STAGGER = 3.0
"""Seconds between the starts of concurrent histories, because a start costs the most CPU time."""
FAILED, INCONCLUSIVE = 1, 3

jobs_option = click.option("--jobs", type=click.IntRange(1), default=1, help="Histories to record at once.")
output_option = click.option(
    "--output",
    type=click.Path(file_okay=False, resolve_path=True, path_type=Path),
    default="build/histories",
    help="Where to keep histories.",
)
keep_option = click.option("--keep", is_flag=True, help="Also keep the histories that end as they should.")


@click.group(context_settings={"show_default": True})
def main() -> None:
    """Check the manual's guarantees on real processes, under random faults.

    Recording needs root on Linux, iproute2, nftables and faketime. The exit status is 1 after a failure, and
    otherwise 3 if a history was inconclusive.

    \b
    python -m sims.nemesis run --histories 10 --jobs 2 --mixed
    python -m sims.nemesis run --old-seeds
    python -m sims.nemesis run --graceful
    python -m sims.nemesis run --seed 7 --fault kill --fault pause --keep
    """


@main.command()
@click.option("--histories", type=click.IntRange(1), default=1, help="How many to record.")
@click.option(
    "--seed", type=int, default=lambda: random.randrange(10**6), show_default="random", help="The first seed."
)
@click.option("--mixed", is_flag=True, help=f"Run commit {OLD_RELEASE} in half of the workers.")
@click.option("--old-seeds", is_flag=True, help="Run that commit only in two seeds, which have no jobs.")
@click.option("--graceful", is_flag=True, help="Only start, drain and stop workers, and allow no warning.")
@click.option(
    "--fault", "faults", type=click.Choice(list(FAULTS)), multiple=True, help="Use only these faults."
)
@jobs_option
@output_option
@keep_option
def run(  # noqa: PLR0913  (one for each option)
    *,
    histories: int,
    seed: int,
    mixed: bool,
    old_seeds: bool,
    graceful: bool,
    faults: tuple[str, ...],
    jobs: int,
    output: Path,
    keep: bool,
) -> None:
    """Record and check new histories."""
    if graceful and faults:
        raise click.UsageError("--graceful chooses its own faults; omit --fault")
    if mixed and old_seeds:
        raise click.UsageError("--mixed and --old-seeds exclude each other; omit one")
    summary, cpu_before = Summary(), _cpu_time()

    async def play(seed: int) -> None:
        settings = draw_settings(
            seed, list(FAULTS), is_mixed=mixed, is_graceful=graceful, has_old_seeds=old_seeds
        )
        folder = _new_folder(output, f"seed-{seed}")
        await record(replace(settings, faults=faults or settings.faults), Libraries(old=Path(old)), folder)
        verdict = await trio.to_thread.run_sync(lambda: Verdict(History.load(folder)))
        summary.add(folder.name, verdict)
        click.echo(f"seed {seed}: {verdict}")
        _keep_if(keep or verdict.outcome is not Outcome.HOLDS, folder)

    def advise(unfinished: Sequence[int]) -> str:
        return resume_advice(
            "sims.nemesis run", seed=unfinished[0], histories=seed + histories - unfinished[0]
        )

    with tempfile.TemporaryDirectory(prefix="nemesis-") as old:
        if mixed or old_seeds:
            extract(OLD_RELEASE, Path(old), "gossipgroups")
        _play_all(play, range(seed, seed + histories), jobs, advise)
    click.echo(f"CPU time per history: {(_cpu_time() - cpu_before) / histories:.0f} s")
    _conclude(summary)


@main.command()
@click.argument(
    "folders", nargs=-1, required=True, type=click.Path(exists=True, file_okay=False, path_type=Path)
)
def check(folders: tuple[Path, ...]) -> None:
    """Check saved histories again."""
    summary = Summary()
    for folder in folders:
        try:
            verdict = Verdict(History.load(folder))
        except IncompleteHistory as error:
            summary.outcomes[Outcome.INCONCLUSIVE] += 1
            click.echo(f"{folder}: inconclusive: {error}")
            continue
        summary.add(folder.name, verdict)
        click.echo(f"{folder}: {verdict}")
    _conclude(summary)


@main.command(cls=LongCommand, script="sims.nemesis plant")
@click.argument("checks", nargs=-1, type=click.Choice(list(BUGS)), metavar="[CHECK]...")
@jobs_option
@output_option
@keep_option
def plant(*, checks: tuple[str, ...], jobs: int, output: Path, keep: bool) -> None:
    """Show that each check finds a bug that is planted in a copy of the library."""
    outcomes: list[Outcome] = []

    async def play(name: str) -> None:
        bug, folder = BUGS[name], _new_folder(output, name)
        with tempfile.TemporaryDirectory(prefix="nemesis-") as copy:
            await trio.to_thread.run_sync(bug.plant, Path(copy))
            await record(bug.settings, Libraries(Path(copy)), folder, until=bug.check)
        verdict = await trio.to_thread.run_sync(lambda: Verdict(History.load(folder), [bug.check]))
        outcomes.append(verdict.outcome)
        is_found = verdict.outcome is Outcome.VIOLATED
        finding = verdict.violations[bug.check][0].text if verdict.violations else "NOT FOUND"
        click.echo(f"{name}, if {bug.effect}: {verdict.headline}: {finding}")
        _keep_if(keep or not is_found, folder)

    for name in checks or BUGS:
        BUGS[name].edited_source()  # fail before the first history
    announce("sims.nemesis plant", counted(len(checks or BUGS), "planted bug"))
    _play_all(play, checks or BUGS, jobs, lambda rest: resume_advice("sims.nemesis plant", checks=rest))
    click.echo(f"found {outcomes.count(Outcome.VIOLATED)} of {len(outcomes)} planted bugs")
    _exit(outcomes, failure=Outcome.HOLDS)


def _play_all[Item](
    play: Callable[[Item], Awaitable[None]],
    items: Collection[Item],
    jobs: int,
    advise: Callable[[Sequence[Item]], str],
) -> None:
    """Play the items. After a signal, print what `advise` says about the unfinished ones, and exit."""
    if missing := missing_requirement():
        raise click.ClickException(f"cannot record a history: {missing}")
    queue, unfinished, starting = iter(items), list(items), trio.Lock()

    async def work() -> None:
        for item in queue:
            async with starting:
                await trio.sleep(STAGGER if jobs > 1 else 0)
            await play(item)
            unfinished.remove(item)
            progress.step()

    async def work_concurrently(scope: trio.CancelScope) -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(jobs):
                nursery.start_soon(work)
        scope.cancel()

    async def work_until_signal() -> int | None:
        """Turn a signal into a cancellation, so that the workers and namespaces are removed."""
        number = None
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, signal.SIGHUP) as signals:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(work_concurrently, nursery.cancel_scope)
                number = await anext(signals)
                nursery.cancel_scope.cancel()
        return number

    with open_progress(len(items), "histories") as progress:
        number = trio.run(work_until_signal)
    if number:
        if unfinished:
            click.echo(f"Interrupted. {advise(unfinished)}", err=True)
        sys.exit(128 + number)


def _cpu_time() -> float:
    """Return the CPU seconds of this process, and of its children that have ended."""
    return sum(os.times()[:4])


def _new_folder(output: Path, name: str) -> Path:
    output.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=f"{name}-", dir=output))


def _keep_if(is_kept: bool, folder: Path) -> None:
    if is_kept:
        click.echo(f"  kept in {folder}")
    else:
        shutil.rmtree(folder)


def _conclude(summary: Summary) -> NoReturn:
    click.echo("\n".join(["", *summary.lines()]))
    _exit(summary.outcomes, failure=Outcome.VIOLATED)


def _exit(outcomes: Collection[Outcome], failure: Outcome) -> NoReturn:
    sys.exit(FAILED if failure in outcomes else INCONCLUSIVE if Outcome.INCONCLUSIVE in outcomes else 0)


if __name__ == "__main__":
    try:
        main(prog_name="python -m sims.nemesis")
    except (CommitUnavailable, IncompleteHistory, OutdatedBug) as error:
        sys.exit(f"Error: {error}")
