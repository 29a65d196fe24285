"""The cost of an operation does not grow with the number of operations or groups."""

import cProfile
import pstats
from collections.abc import Callable, Sequence

import pytest

from gossipgroups.events import Event
from gossipgroups.protocol.convergence.operations import Done, Outcome
from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.protocol.snapshot import Snapshot
from sims.engine import Process, Simulation, Watcher
from sims.measures.cluster import NOTHING, make_whole, start_nodes

pytestmark = pytest.mark.long

FEW, MANY = 250, 1000
GROWTH = 1.15
"""Allowed ratio of calls per operation between `MANY` and `FEW`. A linear scan gives 1.5 or more."""


class Cluster(Watcher):
    """Two nodes whose snapshots are kept up to date, as for an application."""

    def __init__(self) -> None:
        self.simulation = Simulation(seed=1, watchers=[self])
        self.snapshots: dict[Process, Snapshot] = {}
        self.outcomes: list[Outcome] = []
        self.nodes = start_nodes(self.simulation, 2)
        make_whole(self.simulation)

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.outcomes += outcomes
        snapshot = self.snapshots.get(process, Snapshot())
        self.snapshots[process] = snapshot.next(process.node.state, snapshot.sequence + len(events))

    def run(self, commands: list[Create | Join]) -> int:
        """Submit the commands together and return the number of function calls until they converge."""
        profile = cProfile.Profile()
        profile.enable()
        for command in commands:
            self.simulation.submit(self.nodes[0], command)
        make_whole(self.simulation)
        profile.disable()
        done = [outcome for outcome in self.outcomes if isinstance(outcome, Done)]
        self.outcomes.clear()
        assert len(done) == len(commands)
        assert all(outcome.converged for outcome in done)
        calls: int = pstats.Stats(profile).total_calls  # type: ignore[attr-defined]
        return calls


@pytest.mark.usefixtures("untraced_test")
@pytest.mark.parametrize(
    "command",
    [
        lambda index: Create(f"g{index}"),
        lambda index: Join(f"g{index}", "member", NOTHING, create=True),
        lambda index: Join("g", f"member-{index}", NOTHING, create=True),
    ],
    ids=["create groups", "join groups", "join one group"],
)
def test_operation_cost_is_independent_of_batch_size(command: Callable[[int], Create | Join]) -> None:
    few, many = (Cluster().run([command(index) for index in range(count)]) for count in (FEW, MANY))
    assert many / MANY <= GROWTH * few / FEW


def test_join_cost_is_independent_of_group_count() -> None:
    cluster = Cluster()

    def join_some(name: str) -> int:
        """Sum over many joins, because a single join may coincide with a probe."""
        return sum(cluster.run([Join(f"{name}-{index}", "a", NOTHING, create=True)]) for index in range(50))

    first = join_some("first")
    cluster.run([Create(f"g{index}") for index in range(MANY)])
    assert join_some("last") <= GROWTH * first
