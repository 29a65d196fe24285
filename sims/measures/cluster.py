"""Cluster setup for most experiments.

`make_whole` returns once the cluster has fully converged: all nodes consider each other alive, there are no
suspicions, all replicas are equal and all events have been delivered.
"""

from collections.abc import Collection, Iterable, Sequence

from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.swim.parts import Part
from sims.engine import Process, Simulation, address_of

BOOT_LIMIT = 120.0
"""Seconds allowed for a cluster to start."""
NOTHING = b"\xc0"
"""The encoding of empty capabilities."""


def start_nodes(simulation: Simulation, nodes: int, omit: Collection[Part] = ()) -> list[Process]:
    """Start nodes simultaneously, with the first as the seed."""
    return [
        simulation.start(address_of(index), seeds=[address_of(0)] if index else [], omit=omit)
        for index in range(nodes)
    ]


def join_all(simulation: Simulation, processes: Iterable[Process], group: str) -> None:
    """Join each process to a group, creating it if necessary. Member ids are the host names."""
    for process in processes:
        simulation.submit(process, Join(group, process.host, NOTHING, create=True))


def is_whole(processes: Sequence[Process]) -> bool:
    """Return whether exactly these processes are live and have converged to the same state."""
    digest = processes[0].node.state.replica.digest
    for process in processes:
        node = process.node
        live = node.state.live
        if node.state.replica.digest != digest or len(live) != len(processes) or live.suspects:
            return False
        if node._convergence.open or node._reports.pending or not node.idle:
            return False
    return True


def make_whole(simulation: Simulation) -> None:
    """Advance time until all running processes converge. Raises `AssertionError` on timeout."""
    processes = list(simulation.processes.values())
    if not simulation.advance_until(lambda: is_whole(processes), within=BOOT_LIMIT):
        raise AssertionError(f"cluster did not converge within {BOOT_LIMIT} s (seed {simulation.seed})")
