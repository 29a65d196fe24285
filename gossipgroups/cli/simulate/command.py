"""The command `gossipgroups simulate`."""

import json
import sys
from collections.abc import Callable
from contextlib import closing, redirect_stdout
from functools import partial
from pathlib import Path

import click
from rich.console import Console
from rich.progress import Progress

from gossipgroups.cli.simulate import output, run
from gossipgroups.cli.simulate.options import ScenarioCommand
from gossipgroups.cli.simulate.programs import Program
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.run_page import run_page
from gossipgroups.cli.simulate.saved_schedule import schedule_json
from gossipgroups.cli.simulate.scenario import Scenario
from gossipgroups.errors import InvalidValue
from gossipgroups.testing import NotSimulated
from gossipgroups.testing.sweep import CaseFailed, Where, options, sweep

Simulate = Callable[..., Result]
"""A function like `run.simulate`."""
MAX_RUNS = 10_000
EXAMPLE = "--power-off 2"
"""The arguments of a command that was given none, because a run without a fault shows little."""
HELP = """Simulate a cluster under faults, and summarise what its applications see.

Every node runs the real protocol in virtual time, and is a member of one group or runs your --program. 200
nodes can take several minutes of CPU time. Describe the scenario with flags, a TOML FILE (see
docs/simulation.md), or both: flags override the file's settings and add to its faults.

\b
How soon are 5 lost machines of 100 noticed, and what is the traffic?
  {command} --nodes 100 --power-off 5
What if one of three zones is cut off for a minute, with 2% loss?
  {command} --nodes 60 --zones 3 --loss 2% --cut zone3:60s
What does 30% loss in one zone do?
  {command} --nodes 30 --zones 3 --lossy zone3=30%:2m
Does a 3 s pause evict a node with this setting, in any of 20 runs?
  {command} --pause node7:3s --set silent_timeout=4s --runs 20
For how long are shards idle, or run twice, during a partition?
  {command} --nodes 12 --shards 64 --cut 4:60s --html run.html
What does a rolling restart do to my own program?
  {command} --restart all --program my_agent:main

\b
A FAULT is TARGET[:DURATION][@TIME], such as zone3:60s or 10%@2m.
  TARGET    a zone, node7, node1-5, a count, a percentage, all, or a list
  DURATION  default: the fault is permanent
  TIME      default: 10s, or 25s after the previous fault ends (with lan)
"""
EPILOG = """\b
The summary has a row for each fault and side (affected nodes, others):
  delay         seconds from the cause to each callback; "-" if there was none
  unconverged   callbacks delivered at the deadline, before all nodes agreed
  false leaves  leave callbacks that no fault but packet loss explains
  recovery      seconds from the fault's last action until all views are right
  sends, peak   UDP traffic per node: mean, and the busiest second of any node
The lines below them count the leave callbacks, and name the live members that
each side dropped: those whose process had not exited, but was cut off or
paused. With --runs, they also list the seeds in which that happened.
Each job has a row for each fault:
  idle          no host ran the shard or key, or its host was paused
  overlap       several hosts ran it; both give the shards or keys affected,
                the longest interval and the total of all intervals
  moves         starts on another host than before
A periodic job has its ticks in place of the idle time:
  missed        no run of the tick returned or raised, and the next one was due
  repeated      the tick was started more than once
  delay         seconds from a tick to the start of the run that completed it
The exit status is 1 if the program raised an exception.
"""


class _Command(ScenarioCommand):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not ctx.resilient_parsing:
            click.echo(f"Showing the example {EXAMPLE}; --help lists the other faults.", err=True)
            args = EXAMPLE.split()
        return super().parse_args(ctx, args)


def _output_file(context: click.Context, parameter: click.Parameter, path: Path | None) -> Path | None:
    if path is not None and not path.parent.is_dir():
        raise click.BadParameter(f"{str(path)!r}: folder {str(path.parent)!r} does not exist")
    return path


_FILE = click.Path(dir_okay=False, writable=True, path_type=Path)


def make_command(name: str, invocation: str, simulate: Simulate) -> click.Command:
    """Return the command. `python -m sims run` has its own `invocation` in the help, and its own engine."""

    @click.command(name, cls=_Command, help=HELP.format(command=invocation), epilog=EPILOG)
    @click.option(
        "--program",
        metavar="MODULE:FUNCTION",
        help="Run this function on every host. It gets the host name if it requires an argument.",
    )
    @click.option(
        "--backend",
        type=click.Choice(["trio", "asyncio", "threads"], case_sensitive=False),
        help="What --program uses.  [default: detected]",
    )
    @click.option("--sockets", is_flag=True, help="Simulate the TCP connections of --program too.")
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
        "--schedule",
        type=_FILE,
        callback=_output_file,
        help="Save the cluster and its faults for python -m sims.replay, in a checkout.",
    )
    @options
    def command(  # noqa: PLR0913  (one per flag)
        *,
        scenario: Scenario,
        seed: int,
        program: str | None,
        backend: str | None,
        sockets: bool,
        runs: int,
        as_json: bool,
        html: Path | None,
        schedule: Path | None,
        where: Where,
    ) -> None:
        run_seed = partial(_run_seed, simulate, scenario, _check_program(program, backend, sockets))
        if schedule is not None:
            _write(schedule, schedule_json(scenario, seed))
        seeds = range(seed, seed + runs)
        result, per_run = _run_all(partial(run_seed, None if html is None else seed), scenario, seeds, where)
        if as_json:
            click.echo(json.dumps(output.result_json(scenario, result) | {"runs": per_run}, indent=2))
        else:
            click.echo(output.report(scenario, result, output.describe_runs(seeds, result.engine)))
        click.echo(result.traceback, nl=False, err=True)
        for warning in result.warnings:
            click.echo(f"Warning: {warning}.", err=True)
        if html is not None:
            _write(html, run_page(scenario, result, seeds, program))
            if sys.stderr.isatty():
                click.echo(f"Wrote the timeline to {html}; open it in a browser.", err=True)
        if result.exception_count:
            sys.exit(1)

    return command


simulate = make_command("simulate", "gossipgroups simulate", run.simulate)


def _check_program(name: str | None, backend: str | None, sockets: bool) -> Program | None:
    if name is None:
        if backend is not None or sockets:
            flag = "--sockets" if sockets else "--backend"
            raise click.UsageError(f"{flag} applies only to --program; add that flag")
        return None
    program = Program(name, backend, sockets)
    try:
        with redirect_stdout(sys.stderr):
            program.load()
    except InvalidValue as error:
        raise click.UsageError(f"--program: {error}") from None
    return program


def _run_all(
    run_seed: Callable[..., Result], scenario: Scenario, seeds: range, where: Where
) -> tuple[Result, list[dict[str, object]]]:
    """Return the first result with the figures of all runs pooled into it, and a JSON object for each run."""
    show_progress = sys.stderr.isatty()
    if len(seeds) == 1 and where.dask is None:
        with Progress(console=Console(stderr=True), transient=True, disable=not show_progress) as progress:
            task = progress.add_task("simulating", total=scenario.warm_up + scenario.duration)
            first = run_seed(seeds[0], partial(progress.advance, task))
        return first, [output.run_json(first)]
    try:
        with closing(sweep(run_seed, seeds, where, label="runs" if show_progress else "")) as results:
            first = next(results)
            per_run = [output.run_json(first)]
            for result in results:
                per_run.append(output.run_json(result))
                first.pool(result)
    except CaseFailed as error:
        raise click.ClickException(str(error)) from None
    return first, per_run


def _run_seed(
    simulate: Simulate,
    scenario: Scenario,
    program: Program | None,
    recorded_seed: int | None,
    seed: int,
    on_second: Callable[[], None] | None = None,
) -> Result:
    try:
        return simulate(scenario, seed, program, record=seed == recorded_seed, on_second=on_second)
    except NotSimulated as error:
        reason = "\n".join([str(error), *getattr(error, "__notes__", ())])
        raise click.ClickException(f"cannot simulate the program: {reason}") from None


def _write(path: Path, text: str) -> None:
    try:
        path.write_text(text, "utf-8")
    except OSError as error:
        raise click.ClickException(f"cannot write {path}: {error.strerror}") from None
