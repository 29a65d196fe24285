"""The failure detector with optional features disabled, which reduces it to plain SWIM."""

from collections import Counter
from itertools import pairwise
from random import Random

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.batching.schedule import BatchSchedule
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.live import LiveSet
from gossipgroups.protocol.swim.parts import Part
from gossipgroups.protocol.swim.shuffled import ShuffledOrder
from sims.engine import Process, Simulation, address_of
from tests.support.nodes import an_id


def _live(count: int) -> LiveSet:
    live = LiveSet()
    for number in range(count):
        live.add(an_id(number))
    return live


def _passes(order: ShuffledOrder, live: LiveSet, probes: int) -> list[tuple[NodeId, float]]:
    started = []
    for _ in range(probes):
        due = order.next(live, 5.0)
        assert due is not None
        started.append(due)
        order.done(live, 1, due[1])
    return started


@pytest.mark.parametrize("count", [2, 3, 8, 33])
def test_shuffled_order_probes_each_peer_once_per_pass(count: int) -> None:
    live = _live(count)
    started = _passes(ShuffledOrder(live.ids[0], 0.5, Random(count)), live, 3 * (count - 1))
    assert set(Counter(target for target, _ in started).values()) == {3}
    assert live.ids[0] not in dict(started)
    assert all(later - due == pytest.approx(0.5) for (_, due), (_, later) in pairwise(started))
    assert 5.0 <= started[0][1] < 5.5


def test_ack_brings_next_probe_forward() -> None:
    live = _live(3)
    order = ShuffledOrder(live.ids[0], 1.0, Random(3))
    ((_, begun),) = _passes(order, live, 1)
    order.done(live, 3, 0.0)
    order.resume(live, begun + 1.0)
    due = order.next(live, begun + 1.0)
    assert due is not None
    assert due[1] == pytest.approx(begun + 2.0)


def test_each_pass_is_reshuffled() -> None:
    live = _live(9)
    targets = [target for target, _ in _passes(ShuffledOrder(live.ids[0], 1.0, Random(1)), live, 16)]
    assert targets[:8] != targets[8:]


def test_shuffled_order_skips_removed_nodes() -> None:
    live = _live(3)
    order = ShuffledOrder(live.ids[0], 1.0, Random(2))
    due = order.next(live, 0.0)
    assert due is not None
    live.remove(due[0])
    other = order.next(live, 0.0)
    assert other is not None
    assert other[0] != due[0]
    live.remove(other[0])
    assert order.next(live, 0.0) is None


def test_batches_follow_the_own_clock_under_the_shuffled_order():
    live = _live(3)
    schedule = BatchSchedule(ShuffledOrder(live.ids[0], 1.0, Random(1)), live, Config.lan())
    assert schedule.next(7.5 * schedule.interval) == pytest.approx(8 * schedule.interval)


def _cluster(*omit: Part) -> tuple[Simulation, list[Process]]:
    simulation = Simulation(7)
    processes = [
        simulation.start(address_of(index), seeds=[address_of(0)] if index else [], omit=omit)
        for index in range(8)
    ]
    simulation.advance(10.0)
    return simulation, processes


def _statuses(processes: list[Process], subject: Process) -> set[Status]:
    return {process.node.state.replica.nodes[subject.node.node_id].status for process in processes}


@pytest.mark.parametrize("omit", [(), tuple(Part)], ids=["none", "all"])
def test_crash_is_detected_with_and_without_optional_features(omit: tuple[Part, ...]) -> None:
    simulation, processes = _cluster(*omit)
    dead = processes.pop()
    simulation.crash(dead, silent=True)
    assert simulation.advance_until(lambda: _statuses(processes, dead) == {Status.DEAD}, within=40.0)
    for process in processes:
        assert _statuses(processes, process) == {Status.ALIVE}


@pytest.mark.long
def test_shuffled_order_has_higher_peak_load() -> None:
    def peak(*omit: Part) -> int:
        """Return the most datagrams that a node receives in one probe period."""
        simulation, processes = _cluster(*omit)
        totals = []
        for _ in range(60):
            totals.append([process.node.stats.received for process in processes])
            simulation.advance(1.0)
        return max(new - old for counts in zip(*totals, strict=True) for old, new in pairwise(counts))

    assert peak(Part.EVEN_PROBES) > peak()
