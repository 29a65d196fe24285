"""A cluster whose nodes lack CPU time evicts nobody, and recovers within the bound that its timers imply."""

from math import log

import pytest

from gossipgroups import Config
from gossipgroups.protocol.convergence.polls import MAX_RETRY_FACTOR
from sims.engine import Cost, Simulation
from sims.measures.accused import Accused
from sims.measures.cluster import is_whole, make_whole, start_nodes

pytestmark = pytest.mark.long

NODES = 16
COST = Cost(turn=0.0002, received=0.00002, sent=0.00002)
IDLE_SHARE = 3.2 * COST.turn + 2 * COST.received + 2 * COST.sent
"""The share of a core that an idle node needs."""
IDLE_DATAGRAMS = 2 * NODES
"""Each second, each idle node sends a ping and an ack."""


def recovery_bound(config):
    """The longest probe fails, every dead node is reached with a probability of 95%, and a view converges."""
    probe = (1 + config.awareness_limit) * config.probe_period
    return probe + config.reach_interval * (log(NODES) + 3) + MAX_RETRY_FACTOR * config.settle_retry


def scores(processes):
    return [process.node._prober.awareness.score for process in processes]


def starve(simulation, processes, seconds, supply=1 / 10):
    for process in processes:
        simulation.slow(process, supply * IDLE_SHARE)
    simulation.advance(seconds)


def release(simulation, processes):
    for process in processes:
        simulation.slow(process, 1.0)
        process.busy_until = simulation.now  # the turn in progress speeds up too
        simulation._wake(process, simulation.now)


def assert_recovers(simulation, processes):
    release(simulation, processes)
    config = simulation.config
    assert simulation.advance_until(lambda: is_whole(processes), within=recovery_bound(config))
    # A postponed probe, and then one ack for each point of the score.
    periods = 2 * (1 + config.awareness_limit)
    assert simulation.advance_until(lambda: not any(scores(processes)), within=periods * config.probe_period)


def running_cluster(config):
    accused = Accused()
    simulation = Simulation(3, config, cost=COST, watchers=[accused])
    processes = start_nodes(simulation, NODES)
    make_whole(simulation)
    simulation.advance(20)
    return simulation, processes, accused


@pytest.mark.parametrize("has_grace", [False, True])
def test_starved_nodes_are_declared_dead_only_without_grace(has_grace):
    simulation, processes, accused = running_cluster(Config() if has_grace else Config(busy_timeout=0))
    starve(simulation, processes[-NODES // 4 :], 20)
    assert_recovers(simulation, processes)
    assert accused.suspected
    assert bool(accused.dead) != has_grace


def test_fully_starved_cluster_backs_off_without_deaths():
    simulation, processes, accused = running_cluster(Config())
    starve(simulation, processes, 5)
    sent = simulation.sent
    simulation.advance(15)
    assert max(scores(processes)) > 1
    assert simulation.sent - sent < 15 * IDLE_DATAGRAMS / 2
    assert_recovers(simulation, processes)
    assert not accused.dead


def test_cluster_that_starts_under_starvation_converges():
    simulation = Simulation(3, Config(), cost=COST)
    processes = start_nodes(simulation, NODES)
    starve(simulation, processes, 10, supply=1 / 30)
    assert not is_whole(processes)
    assert_recovers(simulation, processes)
