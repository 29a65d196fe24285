"""A cluster whose nodes lack CPU time evicts nobody, and recovers within the bound that its timers imply."""

from math import inf, log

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


class ThrottledSimulation(Simulation):
    """As under a CPU quota, a starved process runs a turn at full speed, and then waits to pay for it."""

    def __init__(self, config, watchers=()):
        super().__init__(3, config, cost=COST, watchers=watchers)
        self._shares = {}

    def starve(self, processes, seconds, supply=1 / 10):
        self._shares = dict.fromkeys(processes, supply * IDLE_SHARE)
        self.advance(seconds)

    def release(self):
        for process in self._shares:
            process.busy_until = self.now
            self._wake(process, self.now)
        self._shares = {}

    def _turn(self, process):
        is_due = process.turn_at == self.now
        super()._turn(process)
        if is_due and process in self._shares:
            process.busy_until = self.now + (process.busy_until - self.now) / self._shares[process]
            due, process.turn_at = process.turn_at, inf
            self._wake(process, due)


def assert_recovers(simulation, processes):
    simulation.release()
    config = simulation.config
    assert simulation.advance_until(lambda: is_whole(processes), within=recovery_bound(config))
    # A postponed probe, and then one ack for each point of the score.
    periods = 2 * (1 + config.awareness_limit)
    assert simulation.advance_until(lambda: not any(scores(processes)), within=periods * config.probe_period)


def running_cluster(config):
    accused = Accused()
    simulation = ThrottledSimulation(config, [accused])
    processes = start_nodes(simulation, NODES)
    make_whole(simulation)
    simulation.advance(20)
    return simulation, processes, accused


@pytest.mark.parametrize("has_grace", [False, True])
def test_starved_nodes_are_declared_dead_only_without_grace(has_grace):
    simulation, processes, accused = running_cluster(Config() if has_grace else Config(busy_timeout=0))
    simulation.starve(processes[-NODES // 4 :], 20)
    assert_recovers(simulation, processes)
    assert accused.suspected
    assert bool(accused.dead) != has_grace


def test_fully_starved_cluster_backs_off_without_deaths():
    simulation, processes, accused = running_cluster(Config())
    simulation.starve(processes, 5)
    sent = simulation.sent
    simulation.advance(15)
    assert max(scores(processes)) > 1
    assert simulation.sent - sent < 15 * IDLE_DATAGRAMS / 2
    assert_recovers(simulation, processes)
    assert not accused.dead


def test_cluster_that_starts_under_starvation_converges():
    simulation = ThrottledSimulation(Config())
    processes = start_nodes(simulation, NODES)
    simulation.starve(processes, 10, supply=1 / 30)
    assert not is_whole(processes)
    assert_recovers(simulation, processes)
