"""Checks the outcomes of operations.

- Each operation is refused once, or applied once and then done once.
- Only a join or an update may be refused after it was applied. Another node has then won the member id, or
  the group was deleted.
- If an operation is done and has converged, all live nodes have held its result.
- A settle is done when everything has been reported that the node held at the call.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence

from gossipgroups.protocol.convergence.operations import Applied, Done, Outcome, Refused
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Settle, Update
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import PresenceRegister
from sims.engine import Process
from sims.invariants.broken import Broken
from sims.invariants.holdings import view_of
from sims.invariants.reports import Reports

Held = dict[str, dict[str, PresenceRegister]]


def _held(process: Process, command: Settle) -> Held:
    replica = process.node.state.replica
    groups = replica.groups if command.group is None else (command.group,)
    return {group: view_of(replica, group) for group in groups}


class Outcomes:
    """Checks outcomes."""

    def __init__(self, reports: Reports, tally: Counter[str]) -> None:
        self._reports = reports
        self._tally = tally
        self._last: dict[NodeId, dict[int, Outcome]] = defaultdict(dict)
        self._held: dict[tuple[NodeId, int], Held] = {}
        """The views that a node held when a settle was applied."""

    def check(self, process: Process, outcomes: Sequence[Outcome]) -> None:
        """Check the outcomes that a node returns after a call."""
        last = self._last[process.node.node_id]
        for outcome in outcomes:
            number = outcome.number
            before = last.get(number)
            command = process.operations.get(number)
            outdone = isinstance(outcome, Refused) and isinstance(command, Join | Update)
            if (
                isinstance(before, Done | Refused)
                or (isinstance(before, Applied) and not isinstance(outcome, Done) and not outdone)
                or (isinstance(outcome, Done) and before is None)
            ):
                raise Broken("outcome", f"{process.name}: {outcome} after {before} for {command}")
            last[number] = outcome
            if isinstance(outcome, Refused):
                self._tally[type(outcome.error).__name__] += 1
            elif isinstance(outcome, Applied):
                if isinstance(command, Settle):
                    self._held[process.node.node_id, number] = _held(process, command)
            elif isinstance(outcome, Done):
                if isinstance(command, Settle):
                    self._settled(process, number, command)
                self._tally["done" if outcome.converged else "done unconverged"] += 1
                if not outcome.converged:
                    continue
                if isinstance(command, Create | Delete):
                    self._reports.true_groups(process, command)
                elif isinstance(command, Leave | Update) or (
                    isinstance(command, Join) and not command.create
                ):
                    # A join that creates its group waits for two reports. The view may have changed between.
                    self._reports.true_view(process, command.group, command)

    def _settled(self, process: Process, number: int, command: Settle) -> None:
        held = self._held.pop((process.node.node_id, number))
        reported = self._reports[process.node.node_id].members
        for group, members in held.items():
            if _held(process, command).get(group) == members and reported[group] != set(members):
                raise Broken(
                    "outcome",
                    f"{process.name}: {command} is done, but of {group} {sorted(reported[group])} was told "
                    f"and {sorted(members)} is held",
                )

    def waiting(self, process: Process) -> list[str]:
        """The operations of a process that are neither refused nor done."""
        last = self._last[process.node.node_id]
        return [
            str(command)
            for number, command in process.operations.items()
            if not isinstance(last.get(number), Done | Refused)
        ]
