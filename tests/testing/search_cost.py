"""Measures the plays and the CPU time in which a default search finds and shrinks each planted bug.

    python -m tests.testing.search_cost [--searches 10] [--shrinks 2] [BUG ...]

The searches use the seeds 0, 1 and so on. The script fails if a repaired program fails a schedule that
exposed its bug. It uses only the public API, so a copy of `tests/` can measure an installed release.
"""

import argparse
import logging
import sys
import time
from dataclasses import dataclass, field
from statistics import median

from hypothesis import Phase, given, seed, settings

from examples import property_test, remote_calls
from examples.calling import orders
from gossipgroups.testing import Schedule
from gossipgroups.testing.strategies import PATIENT, schedules
from tests.testing import planted_bugs
from tests.testing.strategies import STRATEGIES
from tests.testing.streams import planted_bugs as stream_bugs

BUGS = {
    **{name: (play, schedules(stream_bugs.HOSTS)) for name, play in stream_bugs.BUGS.items()},
    "property_test": (property_test.play, schedules(property_test.HOSTS)),
    "remote_calls": (remote_calls.play, schedules(remote_calls.HOSTS, spare=["ledger"])),
    "orders": (orders.play, schedules(orders.HOSTS)),
    **{name: (getattr(planted_bugs, name), strategy) for name, strategy in STRATEGIES.items()},
}
"""For each bug, a function of a schedule and of whether the bug is present, and the strategy."""
HEADER = """\
| bug | searches that found it | plays to find it | CPU s | plays to shrink it | CPU s | steps |
|---|--:|--:|--:|--:|--:|--:|"""


@dataclass
class Cost:
    plays: int = 0
    seconds: float = 0.0


@dataclass
class Search:
    finding: Cost = field(default_factory=Cost)
    shrinking: Cost = field(default_factory=Cost)
    """Everything after the first failure, including the play that hypothesis repeats for its report."""
    failures: list[Schedule] = field(default_factory=list)
    """Hypothesis reports the last one."""


def run_search(play, strategy, number, should_shrink):
    search, began = Search(), time.process_time()
    phases = [Phase.generate, Phase.shrink] if should_shrink else [Phase.generate]

    @seed(number)
    @settings(PATIENT, max_examples=100, database=None, phases=phases, report_multiple_bugs=False)
    @given(strategy)
    def check(schedule):
        nonlocal began
        cost = search.shrinking if search.failures else search.finding
        try:
            play(schedule, True)
        except Exception:
            search.failures.append(schedule)
            raise
        finally:
            now = time.process_time()
            cost.plays += 1
            cost.seconds += now - began
            began = now

    try:
        check()
    except Exception:
        if not search.failures:
            raise
    return search


def measure(name, searches, shrinks):
    """Return a row: the median cost of the searches that found the bug, and the cost of each shrink."""
    play, strategy = BUGS[name]
    found = []
    for number in range(searches):
        search = run_search(play, strategy, number, should_shrink=len(found) < shrinks)
        if search.failures:
            found.append(search)
            for schedule in {search.failures[0], search.failures[-1]}:
                play(schedule, False)
    cells = [f"`{name}`", f"{len(found)} of {searches}"]
    if found:
        shrunk = found[:shrinks]
        cells += [
            f"{median(search.finding.plays for search in found):g}",
            f"{median(search.finding.seconds for search in found):.1f}",
            ", ".join(str(search.shrinking.plays) for search in shrunk),
            ", ".join(f"{search.shrinking.seconds:.1f}" for search in shrunk),
            ", ".join(str(len(search.failures[-1].steps)) for search in shrunk),
        ]
    return f"| {' | '.join(cells)} |"


def main(arguments):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("bugs", nargs="*", metavar="BUG", help=f"default: all of {', '.join(BUGS)}")
    parser.add_argument("--searches", type=int, default=10, help="for each bug (default: %(default)s)")
    parser.add_argument("--shrinks", type=int, default=2, help="for each bug (default: %(default)s)")
    options = parser.parse_args(arguments)
    if unknown := [name for name in options.bugs if name not in BUGS]:
        parser.error(f"unknown bug {unknown[0]!r}; --help lists them")
    print(HEADER)
    for name in options.bugs or BUGS:
        print(measure(name, options.searches, options.shrinks), flush=True)


if __name__ == "__main__":
    logging.root.addHandler(logging.NullHandler())  # the injected faults cause warnings
    main(sys.argv[1:])
