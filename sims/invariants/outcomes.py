"""Checks the outcomes of operations.

- Each operation is either refused once, or applied once and then completed once.
- Only a join or an update may be refused after being applied, because another node won the member id or the
  group was deleted.
- If an operation completes as converged, all live nodes have seen its result.
- `Settle` completes only after events have been emitted for the state at the time of the call.
"""

from collections import Counter, defaultdict
from collections.abc import Sequence

from gossipgroups.protocol.convergence.operations import Applied, Done, Outcome, Refused
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Settle, Update
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MembershipRegister
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import view_of
from sims.invariants.reports import Reports

Views = dict[str, dict[str, MembershipRegister]]


def _views(process: Process, command: Settle) -> Views:
    replica = process.node.state.replica
    groups = replica.groups if command.group is None else (command.group,)
    return {group: view_of(replica, group) for group in groups}


class Outcomes:
    """Checks the sequence of outcomes of each operation."""

    def __init__(self, reports: Reports, tally: Counter[str]) -> None:
        self._reports = reports
        self._tally = tally
        self._last: dict[NodeId, dict[int, Outcome]] = defaultdict(dict)
        self._views: dict[tuple[NodeId, int], Views] = {}
        """The node's views at the time that each `Settle` was applied."""

    def check(self, process: Process, outcomes: Sequence[Outcome]) -> None:
        """Check the outcomes that a node returns after a call."""
        last = self._last[process.node.node_id]
        for outcome in outcomes:
            number = outcome.number
            before = last.get(number)
            command = process.operations.get(number)
            superseded = isinstance(outcome, Refused) and isinstance(command, Join | Update)
            if (
                isinstance(before, Done | Refused)
                or (isinstance(before, Applied) and not isinstance(outcome, Done) and not superseded)
                or (isinstance(outcome, Done) and before is None)
            ):
                raise Broken("outcome", f"{process.name}: {command} had outcome {outcome} after {before}")
            last[number] = outcome
            if isinstance(outcome, Refused):
                self._tally[type(outcome.error).__name__] += 1
            elif isinstance(outcome, Applied):
                if isinstance(command, Settle):
                    self._views[process.node.node_id, number] = _views(process, command)
            elif isinstance(outcome, Done):
                if isinstance(command, Settle):
                    self._check_settle(process, number, command)
                self._tally["done" if outcome.converged else "done unconverged"] += 1
                if not outcome.converged:
                    continue
                if isinstance(command, Create | Delete):
                    self._reports.check_groups_converged(process, command.group, command)
                elif isinstance(command, Leave | Update) or (
                    isinstance(command, Join) and not command.create
                ):
                    # A join that creates its group waits for two reports, and the view may change between
                    # them.
                    self._reports.check_view_converged(process, command.group, command)

    def _check_settle(self, process: Process, number: int, command: Settle) -> None:
        views = self._views.pop((process.node.node_id, number))
        reported = self._reports[process.node.node_id].members
        for group, members in views.items():
            if _views(process, command).get(group) == members and reported[group] != set(members):
                raise Broken(
                    "outcome",
                    f"{process.name}: {command} completed, but events show {sorted(reported[group])} "
                    f"in {group} instead of {sorted(members)}",
                )

    def waiting(self, process: Process) -> list[str]:
        """Return a process's pending operations."""
        last = self._last[process.node.node_id]
        return [
            str(command)
            for number, command in process.operations.items()
            if not isinstance(last.get(number), Done | Refused)
        ]
