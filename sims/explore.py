"""Search random fault schedules for invariant violations, on clusters of 2 to 12 nodes or 128.

    \b
    python -m sims.explore --seeds 10000 --jobs 2
    python -m sims.explore --fleet

Exits with status 1 on a violation, or if a required fault or status never occurred, unless --no-coverage
is given.
"""

import sys
from collections import Counter
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import click

from gossipgroups.formatting.text import counted
from gossipgroups.testing.sweep import Where, options, sweep
from sims.processes.progress import open_progress
from sims.schedules import LARGE_SHARE, Schedule, World, draw, draw_fleet, dump, shrink
from sims.schedules.occurred import (
    DISTINCT_CUTS,
    MUST_OCCUR,
    MUST_OCCUR_IN_FLEETS,
    SEEDS_FOR_CUTS,
    never_occurred,
)
from sims.schedules.schedule import begin, finish
from sims.schedules.shrinking import ATTEMPTS
from sims.scripts.catalogue import announce
from sims.scripts.command import LongCommand, on_interrupt, resume_advice
from sims.tables import Table

MAX_SHRUNK = 3
"""Maximum number of failing schedules to shrink and save. The rest are only listed."""


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one seed."""

    seed: int
    broken: str | None
    tally: Counter[str]
    cuts: frozenset[str]
    seconds: float
    """Virtual time."""


def examine(seed: int, large_share: float = LARGE_SHARE, *, fleet: bool = False) -> Finding:
    """Run a seed's schedule. Coverage is counted even if the run fails."""
    schedule = draw_fleet(seed) if fleet else draw(seed, large_share)
    broken = None
    world: World | None = None
    try:
        world = begin(schedule)
        finish(schedule, world)
    except Exception as error:
        broken = f"{type(error).__name__}: {error}"
    if world is None:
        return Finding(seed, broken, Counter(), frozenset(), 0.0)
    return Finding(seed, broken, world.tally, frozenset(world.cuts), world.simulation.now)


@dataclass
class Campaign:
    """The accumulated results of an exploration."""

    seeds: int = 0
    broken: int = 0
    seconds: float = 0.0
    fleet: bool = False

    def __post_init__(self) -> None:
        self.required = MUST_OCCUR_IN_FLEETS if self.fleet else MUST_OCCUR
        self.tally: Counter[str] = Counter()
        self.cuts: set[str] = set()

    def add(self, finding: Finding) -> None:
        """Add the result of one seed."""
        self.seeds += 1
        self.broken += finding.broken is not None
        self.seconds += finding.seconds
        self.tally += finding.tally
        self.cuts |= finding.cuts

    @property
    def complaints(self) -> list[str]:
        """The reasons why the campaign failed, if any."""
        complaints = [f"{self.broken:,} of {self.seeds:,} seeds violated an invariant"] if self.broken else []
        if never := never_occurred(self.tally, self.required):
            complaints.append(f"never occurred: {', '.join(never)}; try more seeds")
        if not self.fleet and self.seeds >= SEEDS_FOR_CUTS and len(self.cuts) < DISTINCT_CUTS:
            complaints.append(
                f"only {len(self.cuts)} distinct partitions occurred; at least {DISTINCT_CUTS} are required"
            )
        return complaints

    def tables(self) -> list[Table]:
        """Return the summary and coverage tables."""
        done = (
            ("seeds", self.seeds),
            ("violations", self.broken),
            ("convergence reports checked", self.tally["settled reports"]),
            ("distinct partitions", len(self.cuts)),
            ("hours of virtual time", self.seconds / 3600),
        )
        occurred = tuple(
            (kind, name, self.tally[name]) for kind, names in self.required.items() for name in names
        )
        return [
            Table("Exploration", ("what", "count"), done),
            Table("Fault and event coverage", ("class", "what", "count"), occurred),
        ]


@click.command(cls=LongCommand, script="sims.explore", help=__doc__)
@click.option(
    "--seeds", type=click.IntRange(1), default=1000, show_default=True, help="Number of schedules to run."
)
@click.option("--first-seed", type=click.IntRange(0), default=0, show_default=True, help="Initial seed.")
@click.option(
    "--large-share",
    type=click.FloatRange(0, 1),
    default=LARGE_SHARE,
    show_default=True,
    help="Fraction of schedules that have 128 nodes.",
)
@click.option(
    "--out",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(),
    help="Directory in which to save failing schedules as JSON.",
)
@click.option("--fleet", is_flag=True, help="Search fleets that keep replacing their nodes and seeds.")
@click.option("--no-coverage", is_flag=True, help="Fail only on a violation, as a short search should.")
@options
def main(
    seeds: int,
    first_seed: int,
    large_share: float,
    out: Path,
    where: Where,
    fleet: bool = False,
    *,
    no_coverage: bool = False,
) -> None:
    """Run the campaign."""
    campaign = Campaign(fleet=fleet)
    broken: list[int] = []
    cases = range(first_seed, first_seed + seeds)
    run_seed = partial(examine, large_share=large_share, fleet=fleet)
    announce("sims.explore", counted(seeds, "schedule"))

    def advise() -> str:
        resume_at = min(broken, default=first_seed + campaign.seeds)  # a violation must still be shrunk
        return resume_advice("sims.explore", first_seed=resume_at, seeds=first_seed + seeds - resume_at)

    with (
        on_interrupt(advise),
        open_progress(seeds, "schedules") as progress,
        closing(sweep(run_seed, cases, where)) as findings,
    ):
        for finding in findings:
            campaign.add(finding)
            progress.step()
            if finding.broken is not None:
                broken.append(finding.seed)
                click.echo(f"seed {finding.seed}: {finding.broken}")
    for seed in broken[:MAX_SHRUNK]:
        _shrink_and_save(draw_fleet(seed) if fleet else draw(seed, large_share), out)
    for table in campaign.tables():
        click.echo(table.text())
    for complaint in campaign.complaints:
        click.echo(complaint)
    sys.exit(1 if (campaign.broken if no_coverage else campaign.complaints) else 0)


def _shrink_and_save(schedule: Schedule, out: Path) -> None:
    shortest = shrink(schedule, ATTEMPTS * 10 // (10 + schedule.nodes))
    out.mkdir(parents=True, exist_ok=True)
    path = out / f"broken-{schedule.seed}.json"
    path.write_text(dump(shortest))
    click.echo(dump(shortest), nl=False)
    click.echo(f"replay it with: python -m sims.replay {path}")


if __name__ == "__main__":
    main()
