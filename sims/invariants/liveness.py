"""Checks that the cluster becomes quiescent once all faults are cleared.

In a quiescent cluster:

- All nodes have the same registers, apart from tombstones, which expire independently on each node.
- All replica digests are equal and match their registers.
- Every node considers exactly the running nodes alive.
- Every view has converged on every node.
- Replaying a node's events reproduces its views.
- No operation is pending.
"""

from collections.abc import Iterable, Sequence

from gossipgroups.protocol.node import Node
from gossipgroups.protocol.status import Status
from sims.engine import Process
from sims.invariants.holdings import is_live, is_tombstone, registers_of, view_of
from sims.invariants.outcomes import Outcomes
from sims.invariants.reports import Reports


def missing(processes: Iterable[Process], reports: Reports, outcomes: Outcomes) -> list[str]:
    """Return the reasons why the cluster is not quiescent, if any. Pass all running processes."""
    processes = list(processes)
    if stopping := [process.name for process in processes if process.give_up_at is not None]:
        return [f"{', '.join(stopping)} are still stopping"]
    problems = _cheap_checks(processes)
    if not problems:
        first = _replica(processes[0].node) if processes else frozenset()
        for process in processes:
            problems += _state(process, first) + _reported(process, reports)
    return problems + [
        f"{process.name}: {operation} is pending"
        for process in processes
        for operation in outcomes.waiting(process)
    ]


def _cheap_checks(processes: Sequence[Process]) -> list[str]:
    """Return the problems that can be found without an expensive comparison of all registers."""
    problems = []
    ids = sorted(process.node.node_id for process in processes)
    for process in processes:
        node = process.node
        nodes = node.state.replica.nodes.values()
        live = sorted(register.node_id for register in nodes if is_live(register))
        if live != ids or any(register.status is Status.SUSPECT for register in nodes):
            statuses = {register.name: register.status.name.lower() for register in nodes}
            problems.append(f"{process.name} sees {statuses}")
        if node.state.replica.digest != processes[0].node.state.replica.digest:
            problems.append(f"{process.name} has a different digest from {processes[0].name}")
        if node._convergence.open or node._convergence.is_separated:
            problems.append(f"{process.name}: {sorted(map(repr, node._convergence.open))} not converged")
    return problems


def _state(process: Process, first: frozenset[bytes]) -> list[str]:
    node, replica = process.node, process.node.state.replica
    problems = []
    if _replica(node) != first:
        problems.append(f"{process.name} has a different replica")
    digest = 0
    for register in registers_of(replica):
        digest ^= 0 if is_tombstone(replica, register) else register.hash
    if replica.digest != digest or len(replica.by_hash) != len(registers_of(replica)):
        problems.append(f"{process.name}: its digest does not match its registers")
    if node.state.live.ids != sorted(
        register.node_id for register in replica.nodes.values() if is_live(register)
    ):
        problems.append(f"{process.name}: its live set does not match its registers")
    return problems


def _reported(process: Process, reports: Reports) -> list[str]:
    replica = process.node.state.replica
    reported = reports[process.node.node_id]
    problems = []
    for group in sorted(replica.groups.keys() | reported.members.keys()):
        view = view_of(replica, group)
        if reported.members[group] != set(view):
            problems.append(
                f"{process.name}: events wrongly show {sorted(reported.members[group])} in {group}"
            )
        register = replica.groups.get(group)
        if reported.exists[group] != (register is not None and register.epoch % 2 == 1):
            problems.append(f"{process.name}: events and registers disagree on whether {group} exists")
    return problems


def _replica(node: Node) -> frozenset[bytes]:
    """Return the node's packed registers, excluding tombstones."""
    replica = node.state.replica
    return frozenset(
        register.packed for register in registers_of(replica) if not is_tombstone(replica, register)
    )
