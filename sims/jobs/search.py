"""Tries one seed of a search, in a form that a worker process can return."""

import faulthandler
import logging
import sys
import time
import traceback
from collections import Counter
from dataclasses import dataclass, field

from sims.jobs import play
from sims.jobs.fleet import cases as fleet
from sims.jobs.keys import cases as keys
from sims.jobs.keys import measures as key_measures
from sims.jobs.keys.trial import KeysTrial
from sims.jobs.network import draws as network
from sims.jobs.network.cluster import NetworkCluster
from sims.jobs.network.measures import count_excuses
from sims.jobs.periodic import cases as periodic
from sims.jobs.periodic import guarantee
from sims.jobs.periodic.trial import Trial
from sims.jobs.plain import cases as plain
from sims.jobs.readings import Reading
from sims.jobs.requests import schedules
from sims.jobs.requests.ledger import Ledger
from sims.jobs.share import cases as share

MAX_SECONDS = 300
"""Real time after which a case counts as a livelock, and ends the search."""


@dataclass
class Finding:
    """The outcome of one seed. `tally` counts the requests by outcome, or the broken assumptions."""

    seed: int
    scenario: str = ""
    schedule: str = ""
    readings: list[Reading] = field(default_factory=list)
    tally: Counter[str] = field(default_factory=Counter)
    cpu_seconds: float = 0.0


def try_seed(seed: int, mode: str, *, has_majority: bool) -> Finding:
    """Draw the schedule of a seed, and play it."""
    logging.disable(logging.CRITICAL)
    finding, began = Finding(seed), time.process_time()
    faulthandler.dump_traceback_later(MAX_SECONDS, file=sys.__stderr__ or sys.stderr, exit=True)
    try:
        if mode == "requests":
            _play_requests(finding)
        elif mode == "periodic":
            _play_periodic(finding)
        elif mode == "share" and not has_majority and keys.is_drawn_by(seed):
            _play_keys(finding)
        else:
            cases = {"plain": plain, "fleet": fleet, "share": share, "network": network}[mode]
            case = cases.draw(seed, has_majority=has_majority)
            finding.scenario, finding.schedule = cases.scenario_of(seed), f"check({case})"
            cluster, readings = play(case)
            finding.readings = [one._replace(detail=str(one.detail)) for one in readings.values()]
            if isinstance(cluster, NetworkCluster):
                finding.tally = count_excuses(cluster)
    except Exception:  # one crash must not end a long search
        finding.readings = [Reading("errors", 1, 0, traceback.format_exc())]
    finally:
        faulthandler.cancel_dump_traceback_later()
        logging.disable(logging.NOTSET)
    finding.cpu_seconds = time.process_time() - began
    return finding


def _play_requests(finding: Finding) -> None:
    finding.scenario = schedules.BACKENDS[finding.seed % 3]
    finding.schedule = str(schedules.draw(Ledger(finding.seed)))
    ledger = schedules.play(finding.seed)
    finding.tally = ledger.tally
    for rule, _, text in (line.partition(": ") for line in ledger.broken[:3]):
        finding.readings.append(Reading(rule, 1, 0, text))


def _play_keys(finding: Finding) -> None:
    case = keys.draw(finding.seed)
    finding.scenario, finding.schedule = keys.scenario_of(finding.seed), f"check_keys({case})"
    readings = key_measures.measure(KeysTrial(case).play())
    finding.readings = [one._replace(detail=str(one.detail)) for one in readings]


def _play_periodic(finding: Finding) -> None:
    case = periodic.draw(finding.seed)
    finding.scenario, finding.schedule = periodic.scenario_of(finding.seed), f"check_ticks({case})"
    finding.readings = [one._replace(detail=str(one.detail)) for one in guarantee.measure(Trial(case).play())]
