"""Checks that changes to other groups cannot keep a group from converging.

- **starvation**: if neither a group nor the set of connected nodes changes for `starvation_seconds`, every
  node has reported the group's state and completed its operations on it. An operation that was the group's
  only change completes as converged.
"""

from collections.abc import Collection, Sequence
from math import inf

from gossipgroups.config import Config
from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Applied, Done, Outcome
from gossipgroups.protocol.convergence.polls import MAX_RETRY_FACTOR
from gossipgroups.protocol.groups.epochs import epoch_of, exists
from sims.engine import Process, Simulation, Watcher
from sims.invariants.broken import Broken
from sims.invariants.checks import Checks
from sims.invariants.holdings import view_of

ROUND_TRIPS = 5
"""One to spread the change, and two each for the rounds of the group's creation and of its members."""


def starvation_seconds(config: Config, round_trip: float) -> float:
    """Return the time in which a change converges: a wait for a shared round, one retry, and its own."""
    return 2 * MAX_RETRY_FACTOR * config.settle_retry + ROUND_TRIPS * round_trip


class StarvationCheck(Watcher):
    """Follows every operation on a group until all nodes have reported it."""

    def __init__(self, checks: Checks, seconds: float) -> None:
        self._checks = checks
        self._seconds = seconds
        self._changed_at: dict[str, float] = {}
        """The time of the last operation on each group that is still to be checked."""
        self._pending: dict[tuple[Process, int], tuple[str, bool]] = {}
        """Each incomplete operation's group, and whether that group was quiet before."""
        self._cluster: list[bytes] = []
        self._stable_since = inf
        self._simulation: Simulation

    def began(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        now = self._simulation.now
        for outcome in outcomes:
            command = process.operations[outcome.number]
            group = getattr(command, "group", None)
            if group is None:
                continue
            if isinstance(outcome, Applied):
                self._forgive(group)
                is_quiet = group not in self._changed_at and now - self._stable_since > self._seconds
                self._pending[process, outcome.number] = group, is_quiet
                self._changed_at[group] = now
            else:
                _, is_quiet = self._pending.pop((process, outcome.number), (group, False))
                if is_quiet and isinstance(outcome, Done) and not outcome.converged:
                    raise Broken("starvation", f"{process.name}: {command} did not converge")

    def did(self, what: str, process: Process | None, detail: str = "") -> None:
        if what not in ("submit", "churn"):
            self._disturb()

    def poll(self, connected: Collection[Process], now: float) -> None:
        """Check the processes that can reach each other without loss."""
        ids = sorted(bytes(process.node.node_id) for process in connected)
        lives = [process.node.state.live for process in connected]
        if ids != self._cluster or any(live.ids != ids or live.suspects for live in lives):
            self._cluster = ids
            self._disturb()
            return
        self._stable_since = min(self._stable_since, now)
        for group, changed_at in list(self._changed_at.items()):
            if now - max(changed_at, self._stable_since) > self._seconds:
                del self._changed_at[group]
                self._checks.tally["quiet group checked"] += 1
                for process in connected:
                    self._check(process, group)

    def _disturb(self) -> None:
        self._stable_since = inf
        self._pending = {key: (group, False) for key, (group, _) in self._pending.items()}

    def _forgive(self, group: str) -> None:
        """Stop requiring convergence of a group's earlier operations, because it has changed again."""
        self._pending |= {key: (group, False) for key, (other, _) in self._pending.items() if other == group}

    def _check(self, process: Process, group: str) -> None:
        replica, reported = process.node.state.replica, self._checks.reported_by(process)
        if (
            reported.exists[group] != exists(epoch_of(replica, group))
            or reported.members[group] != set(view_of(replica, group))
            or any(key[0] is process and other == group for key, (other, _) in self._pending.items())
        ):
            raise Broken("starvation", f"{process.name} has not reported {group} after {self._seconds:g} s")
