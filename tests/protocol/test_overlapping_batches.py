"""On a WAN, a batch is still in flight when the next ones are written."""

from itertools import pairwise

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.anti_entropy import Reconciler
from gossipgroups.protocol.batching.delayed_updates import DelayedUpdates
from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.groups.rules import Update
from gossipgroups.protocol.swim.order import ProbeOrder
from gossipgroups.testing import Constant, Line
from sims.engine import Simulation
from sims.measures.cluster import join_all, make_whole, start_nodes
from tests.support.nodes import a_live_set, an_id


@pytest.mark.parametrize("nodes", [5, pytest.param(19, marks=pytest.mark.long)])
def test_batch_reaches_every_node_without_repair(nodes, monkeypatch):
    simulation = Simulation(0, Config.wan())
    processes = start_nodes(simulation, nodes)
    make_whole(simulation)
    join_all(simulation, processes, "g")
    simulation.advance(15)  # probes synchronise the clocks
    simulation.medium.line = Line(latency=Constant(0.2))
    monkeypatch.setattr(BatchSchedule, "is_on", lambda *_: True)
    monkeypatch.setattr(Reconciler, "start", lambda *_: False)
    for value in (b"\x01", b"\x02", b"\x03"):
        for process in processes:
            simulation.submit(process, Update("g", process.host, value))
        # Nodes whose clocks put them in the next batch then wait up to five intervals for convergence.
        simulation.advance(3 + 5 * simulation.config.gossip_interval)
        for process in processes:
            assert {record.capabilities for record in process.node.state.views["g"].values()} == {value}


def deferred_renewals(config, first):
    """Return the seconds at which a renewal in an unconverged group misses the next batch."""
    schedule = BatchSchedule(ProbeOrder(an_id(1), config.probe_period), a_live_set(1, 2), config)
    delayed, deferred = DelayedUpdates(schedule, lambda group: False), []
    for second in range(first, 60):
        delayed.add("open", "a", second, second + 0.05, max_deferral=1.0)
        if not delayed.take(delayed.deadline):
            deferred.append(second)
        delayed.clear()
    return deferred


def test_all_nodes_defer_the_same_few_renewals():
    deferred = deferred_renewals(Config.wan(), 0)
    assert {later - earlier for earlier, later in pairwise(deferred)} == {4, 5}
    assert deferred_renewals(Config.wan(), 7) == [second for second in deferred if second >= 7]


@pytest.mark.parametrize("config", [Config.lan(), Config.local()])
def test_any_renewal_may_wait_on_a_fast_network(config):
    assert deferred_renewals(config, 0) == list(range(60))
