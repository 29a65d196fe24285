"""Plays clusters in virtual time. This module and its imports must also work with release 0.7.0."""

import gc
import logging
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from typing import NamedTuple

import trio
import trio.testing

from gossipgroups.testing import SimulatedNetwork
from gossipgroups.testing.sweep import Where, sweep
from sims.processes.progress import open_progress
from sims.scorecard.clusters import CLUSTERS, Cluster, row_of
from sims.scorecard.meter import Meter
from sims.scorecard.scores import Scores
from sims.scorecard.situations import start_together
from sims.scorecard.world import Situation, World

ROUND_STRIDE = 20
"""The distance between the first seeds of two rounds, so that a round starts alike in all clusters."""
RERUN_STRIDE = 1_000_000
"""The distance between a seed and those of its reruns."""
SPACING = 4.0
"""The shortest time between the starts of two situations, in seconds, so that the first one's gossip ends."""


class Case(NamedTuple):
    cluster: str
    seed: int


def list_cases(clusters: Iterable[str], first_seed: int, rounds: range) -> list[Case]:
    return [
        Case(name, first_seed + ROUND_STRIDE * number + index)
        for name in clusters
        for number in rounds
        for index in range(CLUSTERS[name].seeds)
    ]


def play_cases(cases: Sequence[Case], where: Where = Where(), *, verbose: bool = False) -> Scores:
    """Return the figures of all cases. With `verbose`, print each row's first complaints to stderr."""
    scores: Scores = {}
    with open_progress(len(cases), "runs") as progress:
        for case, plays in zip(cases, sweep(_play_case, cases, where), strict=True):
            progress.step()
            for row, meter in plays:
                for figure, value in meter.figures().items():
                    scores.setdefault(row, {}).setdefault(figure, []).append(value)
                if verbose:
                    for line in (meter.failed + meter.warnings + meter.errors)[:3]:
                        print(f"{row}, seed {case.seed}: {line}", file=sys.stderr)
    return scores


def play(cluster: Cluster, seed: int) -> list[Meter]:
    """Take a cluster through its situations, and return a meter for each."""
    if cluster.scores_ends:
        return _simulate(cluster, cluster.situations, seed)
    return _simulate(cluster, [start_together, *cluster.situations], seed)[1:]


def _simulate(cluster: Cluster, situations: Sequence[Situation], seed: int) -> list[Meter]:
    meters: list[Meter] = []

    async def main() -> None:
        with SimulatedNetwork(seed=seed, line=cluster.setup.line) as network:
            async with trio.open_nursery() as nursery:
                world = World(network, nursery, cluster.setup)
                with _divert_log(world):
                    for situation in situations:
                        if meters:
                            # The random part varies the phase of the nodes' timers.
                            await trio.sleep(max(0, SPACING - cluster.window) + world.random.random())
                        meters.append(await world.measure(situation, cluster.window))
                        if situation is start_together and cluster.setup.past:
                            await world.age()
                        if situation is start_together and cluster.age:
                            await trio.sleep(cluster.age)
                    for name in sorted(world.nodes):
                        world.kill(name, silent=True)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    return meters


def _play_case(case: Case) -> list[tuple[str, Meter]]:
    """Return the row and the meter of each play of a situation."""
    cluster = CLUSTERS[case.cluster]
    thresholds = gc.get_threshold()
    gc.set_threshold(100_000)  # saves a tenth of the time
    try:
        plays = list(zip(cluster.situations, play(cluster, case.seed), strict=True))
        for index in range(len(cluster.reruns)):
            plays += _rerun(cluster, index, case.seed)
    finally:
        gc.set_threshold(*thresholds)
    return [(row_of(case.cluster, situation), meter) for situation, meter in plays]


def _rerun(cluster: Cluster, index: int, seed: int) -> list[tuple[Situation, Meter]]:
    situations = [start_together, *cluster.reruns[index]]
    meters = _simulate(cluster, situations, seed + RERUN_STRIDE * (index + 1))
    for meter in meters:
        meter.counts_traffic = False  # it depends on how many nodes have come and gone before
    return list(zip(situations, meters, strict=True))


@contextmanager
def _divert_log(world: World) -> Iterator[None]:
    class Handler(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            world.on_log(record)

    logger, handler = logging.getLogger("gossipgroups"), Handler()
    level, propagates = logger.level, logger.propagate
    logger.addHandler(handler)
    logger.setLevel(logging.INFO)
    logger.propagate = False
    try:
        yield
    finally:
        logger.removeHandler(handler)
        logger.setLevel(level)
        logger.propagate = propagates
