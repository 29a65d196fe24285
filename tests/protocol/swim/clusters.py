"""Simulated clusters for the tests of busy processes and mass probes."""

from gossipgroups.config import Config
from sims.engine import Simulation
from sims.measures.cluster import start_nodes
from tests.support.connections import Events


def cluster(nodes, seed=0, age=3.0, **config):
    events = Events()
    simulation = Simulation(seed, Config.lan().but(**config), watchers=[events])
    processes = start_nodes(simulation, nodes)
    simulation.advance(age)
    return simulation, events, processes
