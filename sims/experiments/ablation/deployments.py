"""Scenarios in preformed clusters. The small ones have the downloads or the rounds of a large one."""

from dataclasses import replace
from functools import partial
from math import inf
from statistics import median

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation
from sims.experiments.deployment.cluster import COST, Case, Deployment
from sims.measures.cluster import NOTHING
from sims.measures.preformed import GROUP, preform

JOINS = 10
SHORT_REPLIES = Config.lan().but(repair_datagrams=2)
SLOW_MERGES = replace(COST, merged=0.004)
"""With `SHORT_REPLIES`, 80 registers take several replies and 0.3 s."""
SLOW_TURNS = replace(COST, turn=0.006)


def with_long_downloads(nodes: int, seed: int) -> float:
    """Return the median seconds to a callback."""
    return median(_download(nodes, seed).delays)


def load_on_seeds(nodes: int, seed: int) -> float:
    """Return the kilobytes that the seeds send."""
    return sum(process.node.stats.sent_bytes for process in _download(nodes, seed).seeds) / 1000


def with_slow_rounds(nodes: int, seed: int) -> float:
    """Return the median seconds to a callback."""
    deployment = Deployment(Case(nodes, 25, 3.0, 0.0, 0.0, seed), cost=SLOW_TURNS)
    deployment.run()
    return median(deployment.delays)


def join_with_loss(nodes: int, seed: int) -> float:
    """Return the mean milliseconds until every node has reported a join."""
    simulation = Simulation(seed, cost=COST)
    processes = preform(simulation, nodes)
    simulation.advance(simulation.config.probe_period)
    simulation.medium.line = Line(loss=0.03)
    began = simulation.now
    for index in range(JOINS):
        simulation.submit(processes[index], Join(GROUP, str(index), NOTHING))
        simulation.advance_until(partial(_have_reported, processes, str(index)), inf, every=0.002)
    return 1000 * (simulation.now - began) / JOINS


def _have_reported(processes: list[Process], member: str) -> bool:
    return all(member in process.node.reports.reported(GROUP) for process in processes)


def _download(nodes: int, seed: int) -> Deployment:
    deployment = Deployment(Case(nodes, 10, 3.0, 0.0, 0.0, seed), SHORT_REPLIES, SLOW_MERGES)
    deployment.run()
    return deployment
