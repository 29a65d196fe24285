"""A discrete-event simulator that runs real nodes on a simulated network in virtual time.

Start with `simulation.py`; README.md lists the other modules. The link model is
`gossipgroups.testing.medium`, which `SimulatedNetwork` also uses.
"""

from sims.engine.clock import Clock
from sims.engine.process import Cost, Process
from sims.engine.simulation import Simulation, Watcher, address_of, host_of
from sims.engine.trace import Trace

__all__ = ["Clock", "Cost", "Process", "Simulation", "Trace", "Watcher", "address_of", "host_of"]
