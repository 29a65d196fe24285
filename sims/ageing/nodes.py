"""Plays a past with the engine's nodes."""

from collections.abc import Sequence

from gossipgroups.protocol.groups.rules import Delete, Join, Leave
from gossipgroups.protocol.ids import Address
from sims.ageing.past import CLOSED_PORT_TIME, STAY, Past, Visit
from sims.engine import Clock, Process, Simulation
from sims.engine.simulation import BASE_PORT
from sims.measures.cluster import NOTHING

START_POLL = 0.02
"""Seconds between checks of whether a visitor has joined."""


def age_nodes(simulation: Simulation, past: Past, groups: Sequence[str], seed_address: Address) -> None:
    """Take the running nodes through the visits of a past. They must not have joined the `groups` yet."""
    began = simulation.now
    for visit in past.visits(simulation.config):
        simulation.advance_to(began + visit.at)
        visitor = _start(simulation, visit, seed_address)
        if visit.is_lost:
            _lose(simulation, visitor)
        else:
            _use_groups(simulation, visitor, visit, groups)
    simulation.advance_to(began + past.seconds(simulation.config))


def _start(simulation: Simulation, visit: Visit, seed_address: Address) -> Process:
    clock = Clock() if simulation.slack else None  # nodes on one thread share a clock
    visitor = simulation.start(Address(visit.host, BASE_PORT), visit.name, seeds=[seed_address], clock=clock)
    simulation.advance_until(lambda: visitor.node.joined, simulation.config.probe_period, START_POLL)
    return visitor


def _lose(simulation: Simulation, visitor: Process) -> None:
    simulation.crash(visitor)
    simulation.after(CLOSED_PORT_TIME * simulation.config.probe_period, simulation.silent.add, visitor.host)
    simulation.tally["visitor lost"] += 1


def _use_groups(simulation: Simulation, visitor: Process, visit: Visit, groups: Sequence[str]) -> None:
    joins = [Join(group, visit.name, NOTHING, create=True) for group in groups]
    leaves = [Leave(group, visit.name) for group in groups]
    for commands in (joins, leaves, [Delete(group) for group in groups]):
        for command in commands:
            simulation.submit(visitor, command)
        simulation.advance(STAY * simulation.config.probe_period / 8)
    simulation.stop(visitor)
    simulation.tally["visitor departed"] += 1
