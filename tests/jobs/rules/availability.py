"""Searches for fault schedules under which jobs are unsafe, idle, unbalanced or keep moving.

    python -m tests.jobs.rules.availability FIRST_SEED COUNT [--fleet | --share] [--majority] [--jobs 2]

prints each violation with its case, which `check` replays, and then the worst use of each bound.
With `--fleet`, machines and seeds are replaced at new addresses, and it also searches for ghosts and splits.
With `--share`, shards load slowly within `max_moves`, while members drain and change their weights.
"""

from __future__ import annotations

import argparse
import faulthandler
import logging
import sys
import time
import traceback
from collections import Counter, defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial

from tests.jobs.rules import availability_cases, fleet_cases, fleet_measures, share_cases, share_measures
from tests.jobs.rules.availability_cases import Case, Fault, Work, draw
from tests.jobs.rules.availability_cluster import Cluster
from tests.jobs.rules.availability_measures import Reading, measure
from tests.jobs.rules.fleet import Fleet
from tests.jobs.rules.share_cases import Drain, Reweigh, ShareCase
from tests.jobs.rules.share_cluster import ShareCluster

__all__ = ["Case", "Drain", "Fault", "Reweigh", "ShareCase", "Work", "breaks", "check", "draw"]

MAX_SECONDS = 300
"""Real time after which a case counts as a livelock, and ends the search."""


def play(case):
    """Play a case of any world, and return its history and its readings."""
    if isinstance(case, fleet_cases.FleetCase):
        fleet = Fleet(case).play()
        return fleet, fleet_measures.measure(fleet)
    if isinstance(case, ShareCase):
        cluster = ShareCluster(case).play()
        return cluster, share_measures.measure(cluster)
    cluster = Cluster(case).play()
    return cluster, measure(cluster)


def check(case):
    """Play a case, and return its `Cluster`. Each broken measure starts a line of the `AssertionError`."""
    cluster, readings = play(case)
    broken = [str(reading) for reading in readings.values() if reading.ratio > 1]
    if broken:
        raise AssertionError("\n".join([*broken, f"check({case})"]))
    return cluster


def breaks(case, measure):
    """Return whether a case exceeds the bound of this measure."""
    reading = play(case)[1].get(measure)
    return reading is not None and reading.ratio > 1


def _try_seed(seed, draw):
    logging.disable(logging.CRITICAL)
    case, began = draw(seed), time.process_time()
    faulthandler.dump_traceback_later(MAX_SECONDS, file=sys.__stderr__, exit=True)
    try:
        readings = [one._replace(detail=str(one.detail)) for one in play(case)[1].values()]
    except Exception:  # one crash must not end a long search
        readings = [Reading("errors", 1, 0, traceback.format_exc())]
    faulthandler.cancel_dump_traceback_later()
    return case, readings, time.process_time() - began


def _summarise(worst, seconds):
    measures = sorted({name for ratios in worst.values() for name in ratios})
    print("worst value / bound".ljust(20), *(name.rjust(13) for name in [*measures, "CPU s"]))
    for scenario, ratios in worst.items():
        cells = [f"{ratios[name]:.2f}" if name in ratios else "-" for name in measures]
        mean = sum(seconds[scenario]) / len(seconds[scenario])
        print(scenario.ljust(20), *(cell.rjust(13) for cell in [*cells, f"{mean:.2f}"]))


def main(arguments=None):
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("first_seed", type=int)
    parser.add_argument("count", type=int)
    world = parser.add_mutually_exclusive_group()
    world.add_argument("--share", action="store_true", help="search drains, slow loads and changing weights")
    world.add_argument("--fleet", action="store_true", help="search fleets that replace their machines")
    parser.add_argument("--majority", action="store_true", help="search jobs with a majority lease")
    parser.add_argument("--jobs", type=int, default=1, help="the number of worker processes")
    options = parser.parse_args(arguments)
    if options.count < 1 or options.jobs < 1:
        parser.error("COUNT and --jobs must be at least 1")
    seeds = range(options.first_seed, options.first_seed + options.count)
    worst, seconds, broken, failed = defaultdict(dict), defaultdict(list), Counter(), set()
    cases = fleet_cases if options.fleet else share_cases if options.share else availability_cases
    try_seed = partial(_try_seed, draw=partial(cases.draw, has_majority=options.majority))
    with ExitStack() as stack:
        apply = map if options.jobs == 1 else stack.enter_context(ProcessPoolExecutor(options.jobs)).map
        for case, readings, cpu_time in apply(try_seed, seeds):
            scenario = cases.scenario_of(case.seed)
            seconds[scenario].append(cpu_time)
            for reading in readings:
                worst[scenario][reading.measure] = max(worst[scenario].get(reading.measure, 0), reading.ratio)
            if violations := [reading for reading in readings if reading.ratio > 1]:
                failed.add(case.seed)
                broken.update(reading.measure for reading in violations)
                print(f"seed {case.seed} ({scenario})", *violations, f"check({case})", sep="\n  ", flush=True)
    _summarise(worst, seconds)
    mean = sum(map(sum, seconds.values())) / options.count
    print(f"{len(failed)} of {options.count} schedules failed {dict(broken)}; {mean:.2f} s of CPU each")
    return 1 if failed else 0


if __name__ == "__main__":
    raise SystemExit(main())
