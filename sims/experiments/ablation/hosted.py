"""Scenarios with floods of hosted members."""

from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.protocol.ids import CLAIM_GROUPS
from sims.engine import Simulation
from sims.experiments import floods
from sims.measures.cluster import NOTHING, make_whole
from sims.measures.preformed import GROUP, preform
from sims.measures.rows import number


def delay_in_flood(nodes: int, seed: int) -> float:
    """Return the 99th percentile of the seconds until a change's last event, at 1,000 changes a second."""
    (row,) = floods.run(floods.Case(nodes, members=1500, groups=1, rate=1000, seconds=3.0, seed=seed))
    return number(row, "p99_s")


def claim_after_burst(nodes: int, seed: int) -> float:
    """Return the seconds until a claim is reported, if its node has just added 2,500 members."""
    simulation, claims = Simulation(seed), CLAIM_GROUPS[0]
    *_, host = preform(simulation, nodes)
    simulation.submit(host, Create(claims))
    make_whole(simulation)
    for index in range(2500):
        simulation.submit(host, Join(GROUP, f"agent-{index}", floods.CAPABILITIES))
    began, limit = simulation.now, simulation.config.convergence_deadline
    simulation.submit(host, Join(claims, "claim", NOTHING))
    simulation.advance_until(lambda: "claim" in host.node.reports.reported(claims), limit, every=0.002)
    return simulation.now - began
