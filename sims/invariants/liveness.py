"""Checks that nodes come to rest when all faults have ended.

At rest:

- All nodes hold the same registers. Those that say only that something is gone are not compared, as each node
  forgets them at a time of its own.
- The digests of all replicas are equal, and are those of their registers.
- For each node, exactly the running nodes are alive.
- All views have converged at all nodes.
- The events of each node add up to its views.
- No operation is waiting.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from gossipgroups.protocol.node import Node
from gossipgroups.protocol.status import Status
from sims.engine import Process
from sims.invariants.holdings import is_live, is_over, registers_of, view_of
from sims.invariants.outcomes import Outcomes
from sims.invariants.reports import Reports


def missing(processes: Iterable[Process], reports: Reports, outcomes: Outcomes) -> list[str]:
    """Why these processes are not at rest; empty if they are. They must be all that run."""
    processes = list(processes)
    if stopping := [each.name for each in processes if each.give_up_at is not None]:
        return [f"{', '.join(stopping)} are still stopping"]
    wanting = _quickly(processes)
    if not wanting:
        first = _replica(processes[0].node) if processes else frozenset()
        for process in processes:
            wanting += _state(process, first) + _reported(process, reports)
    return wanting + [f"{each.name}: {what} waits" for each in processes for what in outcomes.waiting(each)]


def _quickly(processes: Sequence[Process]) -> list[str]:
    """Reasons that are found quickly. To compare all registers of many nodes takes long."""
    wanting = []
    ids = sorted(each.node.node_id for each in processes)
    for process in processes:
        node = process.node
        nodes = node.state.replica.nodes.values()
        live = sorted(each.node_id for each in nodes if is_live(each))
        if live != ids or any(each.status is Status.SUSPECT for each in nodes):
            statuses = {each.name: each.status.name.lower() for each in nodes}
            wanting.append(f"{process.name} holds {statuses}")
        if node.state.replica.digest != processes[0].node.state.replica.digest:
            wanting.append(f"{process.name} has another digest than {processes[0].name}")
        if node._convergence.open:
            wanting.append(f"{process.name}: {sorted(map(repr, node._convergence.open))} not settled")
    return wanting


def _state(process: Process, first: frozenset[bytes]) -> list[str]:
    node, replica = process.node, process.node.state.replica
    wanting = []
    if _replica(node) != first:
        wanting.append(f"{process.name} holds another replica")
    digest = 0
    for register in registers_of(replica):
        digest ^= 0 if is_over(replica, register) else register.hash
    if replica.digest != digest or len(replica.by_hash) != len(registers_of(replica)):
        wanting.append(f"{process.name}: its digest is not that of its registers")
    if node.state.live.ids != sorted(each.node_id for each in replica.nodes.values() if is_live(each)):
        wanting.append(f"{process.name}: its live set is not that of its registers")
    return wanting


def _reported(process: Process, reports: Reports) -> list[str]:
    replica = process.node.state.replica
    reported = reports[process.node.node_id]
    wanting = []
    for group in sorted(replica.groups.keys() | reported.members.keys()):
        view = view_of(replica, group)
        if reported.members[group] != set(view):
            wanting.append(f"{process.name}: told {sorted(reported.members[group])} of {group}")
        register = replica.groups.get(group)
        if reported.exists[group] != (register is not None and register.epoch % 2 == 1):
            wanting.append(f"{process.name}: told that {group} exists: {reported.exists[group]}")
    return wanting


def _replica(node: Node) -> frozenset[bytes]:
    """The registers that are compared."""
    replica = node.state.replica
    return frozenset(each.packed for each in registers_of(replica) if not is_over(replica, each))
