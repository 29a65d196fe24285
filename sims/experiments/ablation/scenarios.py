"""The situations that the mechanisms exist for. Each takes a cluster size and a seed, and returns a cost."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from gossipgroups.protocol.groups.rules import Join
from gossipgroups.testing.medium import Line
from sims.engine import Process, Simulation, Watcher, address_of
from sims.engine.simulation import BASE_PORT
from sims.measures.accused import Accused
from sims.measures.changes import Changes
from sims.measures.cluster import NOTHING, join_all, make_whole, start_nodes
from sims.measures.leaves import Leaves

GROUP = "all"
LIMIT = 300.0
"""Seconds after which a scenario that has not finished is an error."""


def lose_most_machines(nodes: int, seed: int) -> float:
    """Return the seconds until three survivors have reported the leaves of all other members."""
    leaves = Leaves()
    simulation, processes = _cluster(nodes, seed, leaves)
    for process in processes[3:]:
        simulation.crash(process, silent=True)
    return _time_leaves(simulation, leaves, processes[:3], processes[3:])


def leave_one_relay(nodes: int, seed: int) -> float:
    """Return the false deaths in a minute during which one node can reach only one peer."""
    accused = Accused()
    simulation, (_, *others, remote) = _cluster(nodes, seed, accused)
    for process in others:
        simulation.medium.cut(process.host, remote.host)
    simulation.advance(60.0)
    return len(accused.dead)


def join_after_loss(nodes: int, seed: int) -> float:
    """Return the seconds until all survivors report a join that is made just as a machine is lost."""
    changes = Changes(GROUP)
    simulation, (*survivors, lost) = _cluster(nodes, seed, changes)
    simulation.crash(lost, silent=True)
    change = changes.submit(simulation.random.choice(survivors), Join(GROUP, "new", NOTHING), simulation.now)
    _wait(simulation, lambda: change.untold == 1)  # the lost node never reports it
    return change.told_at - change.wanted_at


def kill_crowded_host(nodes: int, seed: int) -> float:
    """Return the seconds until the leaves of three quarters of the nodes, on one host, are reported."""
    leaves = Leaves()
    simulation = Simulation(seed, watchers=[leaves])
    survivors = start_nodes(simulation, nodes // 4)
    killed = [
        simulation.start(address_of(nodes, BASE_PORT + index), f"worker-{index}", seeds=[address_of(0)])
        for index in range(nodes - len(survivors))
    ]
    for process in killed:
        simulation.submit(process, Join(GROUP, _member(process), NOTHING, create=True))
    _settle(simulation)
    for process in killed:
        simulation.crash(process)
    return _time_leaves(simulation, leaves, survivors, killed)


def kill_one(nodes: int, seed: int) -> float:
    """Return the milliseconds until all survivors have reported the leave of a killed process."""
    leaves = Leaves()
    simulation, (*survivors, killed) = _cluster(nodes, seed, leaves)
    simulation.crash(killed)
    return 1000 * _time_leaves(simulation, leaves, survivors, [killed])


def stop_together(nodes: int, seed: int) -> float:
    """Return the seconds until all nodes but one have stopped, at 20% loss and without ICMP errors."""
    simulation, processes = _cluster(nodes, seed)
    simulation.medium.line = Line(loss=0.2)
    simulation.silent.update(process.host for process in processes)
    for process in processes[1:]:
        simulation.after(simulation.random.uniform(0, 0.002), simulation.stop, process)
    began = simulation.now
    _wait(simulation, lambda: len(simulation.processes) == 1)
    return simulation.now - began


def _cluster(nodes: int, seed: int, *watchers: Watcher) -> tuple[Simulation, list[Process]]:
    """Return an idle cluster whose nodes are all members of `GROUP`."""
    simulation = Simulation(seed, watchers=watchers)
    processes = start_nodes(simulation, nodes)
    join_all(simulation, processes, GROUP)
    _settle(simulation)
    return simulation, processes


def _settle(simulation: Simulation) -> None:
    """Let the start-up gossip end and the TCP connections open, and stop at a random probe phase."""
    make_whole(simulation)
    simulation.advance(simulation.random.uniform(3.0, 4.0))


def _member(process: Process) -> str:
    return process.node.state.own.name


def _time_leaves(
    simulation: Simulation, leaves: Leaves, observers: Sequence[Process], gone: Sequence[Process]
) -> float:
    """Return the seconds from now until each observer has reported the leave of each process in `gone`."""
    began = simulation.now
    _wait(simulation, lambda: not any(leaves.missed(observers, _member(process)) for process in gone))
    return max(leaves.times(observers, _member(process))[-1] for process in gone) - began


def _wait(simulation: Simulation, condition: Callable[[], bool]) -> None:
    if not simulation.advance_until(condition, LIMIT, every=0.01):
        raise AssertionError(f"the scenario did not finish within {LIMIT:g} s (seed {simulation.seed})")
