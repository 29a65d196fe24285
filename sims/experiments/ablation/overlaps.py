"""Scenarios that tell apart the mechanisms that batch changes, and the rules that complete a join."""

from itertools import count
from statistics import fmean

from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import encode_capabilities
from gossipgroups.testing.latency import Uniform
from gossipgroups.testing.medium import Line
from sims.engine import Simulation
from sims.engine.simulation import JOIN_TIMEOUT
from sims.experiments import updates
from sims.measures.cluster import NOTHING
from sims.measures.preformed import GROUP, join_command, preform, start_worker
from sims.measures.rows import number

UPDATE_RATE = 5.0
"""Updates per member and second."""
CLAIM_RATE = 150
"""New claims per second in the whole cluster."""
COLD_STARTS = 20
STEP = 0.002


def traffic_of_burst(nodes: int, seed: int) -> float:
    """Return the datagrams per node when each adds a member, `STEP` seconds after the last."""
    simulation = Simulation(seed)
    processes = preform(simulation, nodes)
    simulation.advance(simulation.config.probe_period)
    before = simulation.sent
    for index, process in enumerate(processes):
        simulation.submit(process, Join(GROUP, str(index), NOTHING))
        simulation.advance(STEP)
    simulation.advance(simulation.config.probe_period)
    return (simulation.sent - before) / nodes


def traffic_of_updates(nodes: int, seed: int) -> float:
    """Return the datagrams per node and second while every member publishes its load."""
    (row,) = updates.run(updates.Case(nodes, 0.0, UPDATE_RATE, 2.0, seed))
    return number(row, "datagrams")


def cold_start(nodes: int, seed: int) -> float:
    """Return the mean milliseconds until the last of the nodes that start together has joined."""
    return 1000 * fmean(
        _start_together(Simulation(seed * COLD_STARTS + n), nodes) for n in range(COLD_STARTS)
    )


def _start_together(simulation: Simulation, nodes: int) -> float:
    starting = [start_worker(simulation, index, range(2)) for index in range(nodes)]
    while starting and simulation.now < JOIN_TIMEOUT:
        simulation.advance(STEP / 4)
        for process in [one for one in starting if one.node.joined]:
            starting.remove(process)
            simulation.submit(process, join_command(process))
    return simulation.now


def start_under_claims(nodes: int, seed: int) -> float:
    """Return the seconds, up to the timeout, that a distant start takes while every node keeps adding claims.

    Updates would not do: they wait for a batch, and the digests match between two batches.
    """
    simulation, numbers = Simulation(seed), count()
    processes = preform(simulation, nodes)
    for index in range(100):  # a state that fits one reply would match the digest in its ack
        simulation.submit(processes[-1], Join(GROUP, str(index), encode_capabilities("x" * 470)))
    simulation.advance(simulation.config.probe_period)
    simulation.medium.line = Line(latency=Uniform(0.02, 0.04))

    def add_claim() -> None:
        claim = Join(CLAIM_GROUPS[0], f"claim-{next(numbers)}", NOTHING, create=True)
        simulation.submit(simulation.random.choice(processes), claim)
        simulation.after(1 / CLAIM_RATE, add_claim)

    add_claim()
    began, new = simulation.now, start_worker(simulation, nodes)
    simulation.advance_until(lambda: new.node.joined, JOIN_TIMEOUT)
    return simulation.now - began
