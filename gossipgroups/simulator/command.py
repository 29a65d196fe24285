"""The command `python -m sims run`."""

from __future__ import annotations

import json
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import click
from rich.console import Console
from rich.progress import Progress

from gossipgroups.simulator import output
from gossipgroups.simulator.options import ScenarioCommand
from gossipgroups.simulator.scenario import Scenario
from gossipgroups.simulator.summary import pool
from gossipgroups.testing.sweep import CaseFailed, Where, options, sweep
from sims.report.run_page import run_page
from sims.run.simulate import Result, schedule_of, simulate
from sims.schedules import dump

MAX_RUNS = 10_000
HELP = """Simulate a cluster under faults, and summarise what its applications see.

Every node runs the real protocol in virtual time, and is a member of one group. 200 nodes can take two
minutes of CPU time. Describe the scenario with flags, a TOML FILE (see sims/scenarios/), or both: flags
override the file's settings and add to its faults.

\b
How soon are 5 lost machines of 100 noticed, and what is the traffic?
  python -m sims run --nodes 100 --power-off 5
What if one of three zones is cut off for a minute, with 2% loss?
  python -m sims run --nodes 60 --zones 3 --loss 2% --cut zone3:60s
Does a 3 s pause evict a node with this setting, in any of 20 runs?
  python -m sims run --pause node7:3s --set silent_timeout=4s --runs 20

\b
A FAULT is TARGET[:DURATION][@TIME], such as zone3:60s or 10%@2m.
  TARGET    a zone, node7, node1-5, a count, a percentage, all, or a list
  DURATION  default: the fault is permanent
  TIME      default: 10s, or 25s after the previous fault ends (with lan)
"""
EPILOG = """\b
The summary has a row for each fault and side (affected nodes, others):
  leave, join   seconds from the cause to each callback; "-" if there was none
  unconverged   callbacks delivered at the deadline, before all nodes agreed
  false leaves  leave callbacks that no fault explains
  recovery      seconds from the fault's last action until all views are right
  sent, peak    UDP traffic per node: mean, and the busiest second of any node
The line below them counts the leave callbacks of both sides:
  late          caused by the fault, but delivered after the member was back
  evicted       nodes dropped although their process had not exited; with
                --runs, also the seeds in which that happened
"""


def _output_file(context: click.Context, parameter: click.Parameter, path: Path | None) -> Path | None:
    if path is not None and not path.parent.is_dir():
        raise click.BadParameter(f"{str(path)!r}: folder {str(path.parent)!r} does not exist")
    return path


_FILE = click.Path(dir_okay=False, writable=True, path_type=Path)


@click.command(cls=ScenarioCommand, help=HELP, epilog=EPILOG)
@click.option(
    "--runs",
    type=click.IntRange(1, MAX_RUNS),
    metavar="N",
    default=1,
    help="Pool N runs with consecutive seeds.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the summary as JSON.")
@click.option(
    "--html", type=_FILE, callback=_output_file, help="Write a timeline and animation of the first run."
)
@click.option(
    "--schedule", type=_FILE, callback=_output_file, help="Save the first run for python -m sims.replay."
)
@options
def run(
    scenario: Scenario,
    seed: int,
    runs: int,
    as_json: bool,
    html: Path | None,
    schedule: Path | None,
    where: Where,
) -> None:
    """Run the scenario and print its summary."""
    if schedule is not None:
        _write(schedule, dump(schedule_of(scenario, seed)))
    seeds = range(seed, seed + runs)
    first, per_run = _run_all(scenario, seeds, where, record=html is not None)
    if as_json:
        click.echo(json.dumps(output.as_json(scenario, first.summary) | {"runs": per_run}, indent=2))
    else:
        click.echo(output.text(scenario, first.summary, output.describe_runs(seeds)))
    if html is not None:
        _write(html, run_page(scenario, first, seeds))


def _run_all(
    scenario: Scenario, seeds: range, where: Where, *, record: bool
) -> tuple[Result, list[dict[str, object]]]:
    """Return the first result with the figures of all runs pooled into it, and a JSON object for each run."""
    show_progress = sys.stderr.isatty()
    if len(seeds) == 1 and where.dask is None:
        with Progress(console=Console(stderr=True), transient=True, disable=not show_progress) as progress:
            task = progress.add_task("simulating", total=scenario.warm_up + scenario.duration)
            first = simulate(scenario, seeds[0], record=record, on_second=partial(progress.advance, task))
        return first, [_run_json(first)]
    run_seed = partial(_run_seed, scenario, seeds[0] if record else None)
    try:
        with closing(sweep(run_seed, seeds, where, label="runs" if show_progress else "")) as results:
            first = next(results)
            per_run = [_run_json(first)]
            for result in results:
                pool(first.summary, result.summary)
                per_run.append(_run_json(result))
    except CaseFailed as error:
        raise click.ClickException(str(error)) from None
    return first, per_run


def _run_json(result: Result) -> dict[str, object]:
    phases = [output.leaves_json(sides) for sides in result.summary]
    return {"seed": result.seed, "trace": result.trace, "phases": phases}


def _run_seed(scenario: Scenario, recorded_seed: int | None, seed: int) -> Result:
    return simulate(scenario, seed, record=seed == recorded_seed)


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text, "utf-8")
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from None
