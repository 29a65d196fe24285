"""Search COUNT fault schedules for jobs that are unsafe, idle, unbalanced or keep moving.

Prints each violation with its schedule, and then the worst use of each bound. Exits with status 1 after a
violation. Without COUNT, the search takes about a minute on two cores.
"""

import sys
from collections import Counter
from contextlib import closing
from functools import partial

import click

from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options, sweep
from sims.jobs.search import Finding, try_seed
from sims.processes.progress import open_progress
from sims.scripts.command import on_interrupt, resume_advice

CPU_SECONDS = {"plain": 1.0, "share": 2.5, "fleet": 4.0, "requests": 2.0, "network": 2.0, "periodic": 2.0}
"""The rough cost of one schedule. A majority lease doubles it."""
DEFAULT_CPU_SECONDS = 100


@click.command(help=__doc__)
@click.argument("first_seed", type=int, default=0)
@click.argument("count", type=click.IntRange(1), required=False)
@click.option("--fleet", is_flag=True, help="Replace machines and seeds, and look for ghosts and splits too.")
@click.option("--share", is_flag=True, help="Add drains, slow loads, changing weights and named keys.")
@click.option("--network", is_flag=True, help="Add partitions, NAT, stalls, DNS errors, moves and cordons.")
@click.option("--requests", is_flag=True, help="Check the guarantees of ask_owner instead.")
@click.option("--periodic", is_flag=True, help="Check the guarantee of run_every instead.")
@click.option("--majority", is_flag=True, help="Give the jobs a majority lease.")
@options
def main(first_seed: int, count: int | None, majority: bool, where: Where, **modes: bool) -> None:
    """Run the search."""
    mode, *others = [name for name, is_chosen in modes.items() if is_chosen] or ["plain"]
    if others or (majority and mode in ("requests", "network", "periodic")):
        raise click.UsageError(f"--{mode} and --{[*others, 'majority'][0]} exclude each other; omit one")
    cost = CPU_SECONDS[mode] * (1 + majority)
    seeds = range(first_seed, first_seed + (count or int(DEFAULT_CPU_SECONDS / cost)))
    size = f"{counted(len(seeds), 'schedule')}, about {len(seeds) * cost / 60:,.1f} CPU-minutes"
    is_long = len(seeds) * cost > DEFAULT_CPU_SECONDS
    click.echo(f"Running {size}." + " Omit COUNT for a run of about a minute." * is_long, err=True)
    search = partial(try_seed, mode=mode, has_majority=majority)
    findings: list[Finding] = []

    def advise() -> str:
        _summarise(findings, mode)  # the resumed search reports only the other seeds
        rest = seeds[len(findings) :]
        return resume_advice("sims.jobs", first_seed=rest.start, count=len(rest), **modes)

    with (
        on_interrupt(advise),
        open_progress(len(seeds), "schedules") as progress,
        closing(sweep(search, seeds, where)) as results,
    ):
        for finding in results:
            if violations := [reading for reading in finding.readings if reading.ratio > 1]:
                heading = f"seed {finding.seed} ({finding.scenario})"
                print(heading, *violations, finding.schedule, sep="\n  ", flush=True)
            findings.append(finding)
            progress.step()
    sys.exit(1 if _summarise(findings, mode) else 0)


def _summarise(findings: list[Finding], mode: str) -> int:
    """Print the worst reading of each measure and the totals, and return the number of failed schedules."""
    readings = sorted(((r, one) for one in findings for r in one.readings), key=lambda pair: pair[0].ratio)
    for measure, (reading, finding) in sorted({pair[0].measure: pair for pair in readings}.items()):
        worst = f"{reading.ratio:.0%} of its bound at worst, in seed {finding.seed} ({finding.scenario})"
        print(f"{measure:16}{worst if reading.value else 'always 0'}")
    if tally := sum((finding.tally for finding in findings), Counter[str]()):
        subject = "requests" if mode == "requests" else "schedules with overlaps, by broken assumption"
        print(f"{subject}: {dict(tally)}")
    broken = Counter(reading.measure for reading, _ in readings if reading.ratio > 1)
    failed = {finding.seed for reading, finding in readings if reading.ratio > 1}
    mean = sum(finding.cpu_seconds for finding in findings) / (len(findings) or 1)
    causes = f" {dict(broken)}" if broken else ""
    print(f"{len(failed)} of {len(findings)} schedules failed{causes}; {mean:.2f} s of CPU each")
    return len(failed)


if __name__ == "__main__":
    main(prog_name="python -m sims.jobs")
