"""Relay selection for nodes that only one peer can reach."""

from collections import Counter
from collections.abc import Sequence

import pytest

from gossipgroups.events import Event, NodeFailed
from gossipgroups.protocol.convergence.operations import Outcome
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.swim.detours import DETOUR_TTL, GROWTH, Detours
from sims.engine import Simulation, Watcher
from sims.engine.process import Process
from sims.engine.simulation import address_of
from tests.support.nodes import an_id

TARGET, RELAY = an_id(1), an_id(2)


def test_relay_count_grows_until_a_relay_succeeds() -> None:
    detours = Detours()
    assert (detours.factor(TARGET, 0.0), detours.relay(TARGET, 0.0)) == (1, None)
    detours.suspicion_ended(TARGET, 0.0)
    detours.suspicion_ended(TARGET, 1.0)
    assert (detours.factor(TARGET, 1.0), detours.relay(TARGET, 1.0)) == (GROWTH**2, None)
    detours.found(TARGET, RELAY, 2.0)
    assert (detours.factor(TARGET, 2.0), detours.relay(TARGET, 2.0)) == (1, RELAY)
    detours.suspicion_ended(TARGET, 3.0)
    assert (detours.factor(TARGET, 3.0), detours.relay(TARGET, 3.0)) == (GROWTH**3, None)


def test_relay_preference_is_cleared_by_direct_ack_or_expiry() -> None:
    detours = Detours()
    detours.suspicion_ended(TARGET, 0.0)
    assert detours.factor(TARGET, DETOUR_TTL) == 1
    detours.suspicion_ended(TARGET, 100.0)
    detours.forget(TARGET)
    assert detours.factor(TARGET, 100.0) == 1
    detours.found(TARGET, RELAY, 100.0)
    assert detours.relay(TARGET, 100.0) is None, "no relay is preferred before a suspicion"


class Failures(Watcher):
    """Counts how often each process reports each node as failed."""

    def __init__(self) -> None:
        self.counts: Counter[tuple[str, NodeId]] = Counter()

    def called(self, process: Process, events: Sequence[Event], outcomes: Sequence[Outcome]) -> None:
        self.counts.update((process.name, event.node_id) for event in events if isinstance(event, NodeFailed))


@pytest.mark.long
@pytest.mark.parametrize(
    "count",
    [5, 12, pytest.param(30, marks=pytest.mark.extended), pytest.param(80, marks=pytest.mark.extended)],
)
def test_partially_reachable_node_is_declared_dead_at_most_twice(count: int) -> None:
    failures = Failures()
    simulation = Simulation(1, watchers=[failures])
    first = address_of(0)
    processes = [simulation.start(first)]
    processes += [simulation.start(address_of(number), seeds=[first]) for number in range(1, count)]
    simulation.advance(10)
    assert not failures.counts
    for other in processes[1:-1]:
        simulation.medium.cut(processes[-1].host, other.host)
    simulation.advance(60)
    assert max(failures.counts.values(), default=0) <= 2
    failures.counts.clear()
    simulation.advance(120)
    assert not failures.counts
    assert all(len(process.node.state.live) == count for process in processes)
