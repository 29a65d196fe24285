"""Search for bugs until BUDGET is spent, such as 20m or 1h30m.

The searches take turns of about half a minute, and the last 15 s are kept for cleaning up. Prints a command
that reproduces each finding, and then exits with status 1. CONTRIBUTING.md says what a finding means.
"""

import itertools
import os
import signal
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from random import Random, SystemRandom

import click

from gossipgroups import InvalidValue
from gossipgroups.formatting.text import counted
from gossipgroups.settings.parsing import parse_duration
from tests.tools.searches import SEARCHES
from tests.tools.turn import GRACE, Turn

SEED_LIMIT = 10**9
POLL_INTERVAL = 0.1
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Report:
    """Prints each turn as it ends, and all findings again in the summary."""

    def __init__(self) -> None:
        self.findings: list[str] = []
        self.completed: Counter[str] = Counter()

    def add(self, turn: Turn) -> None:
        findings = turn.findings()
        after = f"after {turn.seconds:.0f} s"
        if findings:
            click.echo(f"{turn.name}: FAILED {after}")
        elif turn.is_cut_off:
            # Hypothesis reports a failure only after it has shrunk the example.
            click.echo(f"{turn.name}: cut off {after}\n  to run it to its end: {turn.command}")
            turn.remove_log()
        elif turn.is_inconclusive:
            click.echo(f"{turn.name}: inconclusive {after}, perhaps on a busy machine\n  log: {turn.log}")
        else:
            click.echo(f"{turn.name}: passed {after}")
            turn.remove_log()
        if not (turn.is_cut_off or turn.is_inconclusive):
            self.completed[turn.name] += 1
        for failure, command in findings.items():
            self.findings.append(f"{turn.name}: {failure}\n  log: {turn.log}\n  to reproduce it: {command}")
            click.echo(self.findings[-1])

    def summarise(self, names: Sequence[str], seconds: float) -> None:
        turns = ", ".join(f"{name} {self.completed[name]}" for name in names)
        click.echo(f"\nCompleted turns: {turns}")
        for finding in self.findings:
            click.echo(finding)
        totals = f"{counted(len(self.findings), 'finding')} in {counted(self.completed.total(), 'turn')}"
        click.echo(f"{totals}, after {seconds:.0f} s")


def _parse_budget(_context: click.Context, _parameter: click.Parameter, text: str) -> float:
    try:
        seconds = parse_duration(text, "the budget")
    except InvalidValue as error:
        raise click.BadParameter(str(error)) from None
    if seconds == 0:
        raise click.BadParameter(f"cannot search for {text!r}; give a budget above zero, such as 20m")
    return seconds


@click.command(help=__doc__, epilog="\b\nSearches:\n  " + "\n  ".join(SEARCHES))
@click.argument("budget", default="20m", callback=_parse_budget)
@click.option(
    "--only",
    multiple=True,
    type=click.Choice(list(SEARCHES)),
    metavar="SEARCH",
    help="Run only this search. Repeatable.",
)
@click.option("--seed", type=int, help="Determines the seed of every turn.  [default: random]")
@click.option(
    "--rounds",
    type=click.IntRange(1),
    help="Stop after this many turns of each search, and fail if one is cut off or inconclusive.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=os.cpu_count() or 1,
    show_default="CPU count",
    help="Turns to run at once.",
)
def main(budget: float, only: tuple[str, ...], seed: int | None, rounds: int | None, jobs: int) -> None:
    began = time.monotonic()
    names = _select(only)
    if seed is None:
        seed = SystemRandom().randrange(SEED_LIMIT)
    click.echo(f"Searching for at most {budget:g} s, with --seed {seed}.")
    # The last turns need some of the budget to clean up.
    stop_at = began + budget - min(GRACE, budget / 2)
    report = Report()
    for turn in _take_turns(_start_turns(names, seed, rounds), jobs, stop_at):
        report.add(turn)
    report.summarise(names, time.monotonic() - began)
    if report.findings:
        sys.exit(1)
    required = rounds * len(names) if rounds else 1
    if report.completed.total() < required:
        raise click.ClickException(
            f"cannot complete {counted(required, 'turn')}; "
            "unless you have interrupted the search, raise the budget or use an idle machine"
        )


def _select(only: Sequence[str]) -> list[str]:
    """Return the searches to run. One that this machine cannot run is left out, unless it is required."""
    names = []
    for name in dict.fromkeys(only or SEARCHES):
        missing = SEARCHES[name].missing_requirement()
        if missing is None:
            names.append(name)
        elif only or os.environ.get("GOSSIPGROUPS_NETWORKS") == "required":
            raise click.ClickException(f"cannot run the search {name}: {missing}")
        else:
            click.echo(f"Leaving out {name}: {missing}")
    return names


def _start_turns(names: Sequence[str], seed: int, rounds: int | None) -> Iterator[Turn]:
    """Start a turn whenever the caller asks for one. A new search does not change the others' seeds."""
    for number in itertools.islice(itertools.count(), rounds):
        for name in names:
            yield Turn(name, SEARCHES[name], Random(f"{seed} {name} {number}").randrange(SEED_LIMIT))


def _take_turns(turns: Iterator[Turn], jobs: int, stop_at: float) -> Iterator[Turn]:
    """Keep `jobs` turns running until `stop_at` or a signal, and yield each one when it has ended."""
    signals: list[int] = []
    for number in STOP_SIGNALS:
        signal.signal(number, lambda received, _: signals.append(received))
    running: list[Turn] = []
    try:
        while True:
            if signals or time.monotonic() >= stop_at:
                for turn in running:
                    turn.interrupt()
            else:
                running += itertools.islice(turns, jobs - len(running))
            if not running:
                return
            time.sleep(POLL_INTERVAL)
            for turn in [turn for turn in running if turn.poll()]:
                running.remove(turn)
                yield turn
    finally:
        for turn in running:  # after an error of our own, such as a closed pipe
            turn.interrupt()


if __name__ == "__main__":
    main(prog_name="tox -e search --")
