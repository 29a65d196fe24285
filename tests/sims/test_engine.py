"""The simulator: determinism, clocks, stalls, slow processes and process exits."""

import io
import os
import random
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest

from gossipgroups.config import Config
from gossipgroups.protocol.groups.rules import Create, Join
from gossipgroups.testing.latency import Constant
from gossipgroups.testing.medium import BOOKKEEPING_BYTES, Line
from sims.engine import Clock, Cost, Process, Simulation, Trace, Watcher, address_of, host_of

pytestmark = pytest.mark.usefixtures("untraced")

ROOT = Path(__file__).parents[2]
IDEAL_LINK = Line(latency=Constant(0.001))


def cluster(
    count: int, seed: int = 0, *, watchers: Sequence[Watcher] = (), config: Config = Config.lan()
) -> tuple[Simulation, list[Process]]:
    """Return a simulation with `count` processes that have formed a cluster."""
    simulation = Simulation(seed, config, line=IDEAL_LINK, watchers=watchers)
    seeds = [address_of(0)]
    processes = [simulation.start(address_of(slot), seeds=seeds) for slot in range(count)]
    simulation.advance(3)
    assert [len(process.node.state.live) for process in processes] == [count] * count
    return simulation, processes


@pytest.mark.extended
def test_trace_is_independent_of_hash_seed() -> None:
    code = (
        "from sims.schedules import draw, replay\n"
        "print(*(replay(draw(seed)).simulation.trace_hash for seed in range(4)))"
    )
    hashes, others = (
        subprocess.check_output(
            [sys.executable, "-c", code], env={**os.environ, "PYTHONHASHSEED": hash_seed}, cwd=ROOT, text=True
        ).split()
        for hash_seed in "01"
    )
    assert hashes == others
    assert len(set(hashes)) == 4


def test_watchers_do_not_affect_the_trace() -> None:
    plain, _ = cluster(4)
    watched, _ = cluster(4, watchers=[Trace(io.StringIO())])
    assert plain.trace_hash == watched.trace_hash


def test_clock_when_inverts_read() -> None:
    clock = Clock(offset=100.0, rate=2.0, since=10.0)
    assert clock.read(13.0) == 106.0
    assert clock.when(106.0) == 13.0
    clock.run(0.5, 13.0)
    assert clock.read(15.0) == 107.0
    assert clock.when(107.0) == 15.0
    clock.jump(-20.0)
    assert clock.read(15.0) == 87.0
    assert clock.when(87.0) == 15.0


@pytest.mark.parametrize("rate", [0.95, 0.99, 1.0, 1.01, 2.0])
def test_clock_when_never_rounds_down(rate: float) -> None:
    rng = random.Random(1)
    for _ in range(1000):
        # With such a large offset, not every reading is representable.
        clock = Clock(-rng.random() * 1e6, rate)
        reading = rng.random()
        assert clock.read(clock.when(reading)) >= reading
        assert clock.read(clock.when(reading) - 1e-6) < reading


def test_zero_cost_turn_does_not_spin() -> None:
    simulation = Simulation(2, Config.lan(), cost=Cost(turn=0.0))
    simulation.advance(1e6)
    processes = [
        simulation.start(address_of(slot), seeds=[address_of(0)], clock=Clock(since=simulation.now))
        for slot in range(4)
    ]
    for process, rate in zip(processes, (0.95, 0.99, 1.01, 1.05), strict=True):
        simulation.skew(process, rate)
    simulation.advance(30)
    assert [len(process.node.state.live) for process in processes] == [4] * 4


@pytest.mark.parametrize("rate", [0.5, 0.7, 0.95, 1.05, 1.4, 2.0])
def test_probe_rate_follows_the_fastest_clock(rate: float) -> None:
    def sent(seed: int) -> list[int]:
        simulation, processes = cluster(3, seed)
        simulation.skew(processes[0], rate)
        before = [process.node.stats.sent for process in processes]
        simulation.advance(60)
        assert [len(process.node.state.live) for process in processes] == [3, 3, 3]
        return [process.node.stats.sent - old for process, old in zip(processes, before, strict=True)]

    # A ping and an ack in each period. A slow node skips a probe that is due late in a period,
    # if the clock that it adopts is already in the next.
    expected = [pytest.approx(120 * max(1.0, rate), rel=0.1)] * 3
    seeds = range(41)  # up to a quarter of the runs deviate, so a majority of a few would depend on luck
    assert sum(sent(seed) == expected for seed in seeds) > len(seeds) / 2


def test_forward_clock_jump_causes_no_suspicions() -> None:
    simulation, processes = cluster(3)
    simulation.jump(processes[0], 3600.0)
    simulation.advance(10)
    assert [process.node.stats.refutations for process in processes] == [0, 0, 0]
    assert processes[0].node.stats.stalls == 1


@pytest.mark.parametrize("jump", [False, True])
def test_stall_after_submit_causes_no_burst(jump: bool) -> None:
    simulation, processes = cluster(3)
    stalled = processes[1]  # the seed would also answer the pings with which the others look for it
    simulation.submit(stalled, Create("red"))
    if jump:
        simulation.jump(stalled, 60.0)
    else:
        simulation.pause(stalled)
        simulation.advance(60)
        simulation.resume(stalled)
    before = stalled.node.stats.sent
    simulation.advance(1)
    assert stalled.node.stats.stalls == 1
    assert stalled.node.stats.sent - before < 20


def test_paused_process_buffers_datagrams_until_overflow() -> None:
    simulation, (first, second, third) = cluster(3)
    first.buffer_bytes = 4 * BOOKKEEPING_BYTES
    simulation.pause(first)
    simulation.advance(2.5)
    assert 0 < first.inbox_bytes <= first.buffer_bytes
    assert first.inbox_bytes == sum(len(datagram) + BOOKKEEPING_BYTES for datagram, _ in first.inbox)
    assert first.overflows == simulation.tally["overflow"] > 0
    handled, waiting = first.node.stats.received, len(first.inbox)
    simulation.advance(0.5)
    assert first.node.stats.received == handled
    waiting = len(first.inbox)
    simulation.resume(first)
    simulation.advance(0.0)
    assert first.node.stats.received == handled + waiting
    assert not first.inbox
    assert first.inbox_bytes == 0
    simulation.advance(20)
    assert [len(process.node.state.live.ids) for process in (first, second, third)] == [3, 3, 3]


def test_slow_process_sends_fewer_datagrams() -> None:
    simulation = Simulation(0, line=IDEAL_LINK, cost=Cost(turn=0.001, received=0.001, sent=0.001))
    first = simulation.start(address_of(0))
    second = simulation.start(address_of(1), seeds=[first.address])
    simulation.advance(2)
    before = second.node.stats.sent
    simulation.advance(10)
    assert second.node.stats.sent - before == pytest.approx(20, abs=2)
    simulation.slow(second, 0.001)
    before = second.node.stats.sent
    simulation.advance(10)
    # A turn that reads one datagram and sends one takes 3 s now.
    assert 1 <= second.node.stats.sent - before <= 8
    simulation.slow(second, 1.0)
    simulation.advance(20)
    assert [
        len(process.node.state.live) - len(process.node.state.live.suspects) for process in (first, second)
    ] == [
        2,
        2,
    ]


def test_datagrams_are_sent_after_the_turn_cost() -> None:
    sent_at: list[tuple[float, float]] = []

    class Sent(Watcher):
        def began(self, simulation: Simulation) -> None:
            self.simulation = simulation

        def sent(self, process: Process, datagram: bytes, target: object, arrivals: Sequence[float]) -> None:
            sent_at.extend((self.simulation.now, arrival) for arrival in arrivals)

    simulation = Simulation(0, line=IDEAL_LINK, cost=Cost(turn=0.5, sent=0.25), watchers=[Sent()])
    simulation.start(address_of(0), seeds=[address_of(1)])
    simulation.advance(0.1)
    assert [now for now, _ in sent_at] == [0.0]
    assert [arrival for _, arrival in sent_at] == pytest.approx([0.751])


def test_stop_notifies_peers_but_crash_does_not() -> None:
    simulation, (first, second, third) = cluster(3)
    simulation.stop(second)
    simulation.advance(1)
    assert not second.running
    assert simulation.tally["stopped, told"] == 1
    assert len(first.node.state.live) == 2
    simulation.crash(third)
    simulation.advance(0.0)
    assert not third.running
    assert len(first.node.state.live) == 2
    simulation.advance(15)
    assert len(first.node.state.live) == 1
    assert simulation.tally["port refused"] > 0


def test_unacknowledged_stop_exits_after_leave_timeout() -> None:
    # A stop does not wait for a peer that it suspects.
    patient = Config.lan().but(probe_period=20, probe_timeout=10, probe_timeout_min=10)
    simulation, (first, second) = cluster(2, config=patient)
    simulation.medium.cut(first.host, second.host)
    simulation.stop(second)
    simulation.advance(Config.lan().leave_timeout - 0.1)
    assert second.running
    simulation.advance(0.2)
    assert not second.running
    assert simulation.tally["stopped, not told"] == 1


def test_silent_crash_suppresses_icmp_until_restart() -> None:
    simulation, (first, second) = cluster(2)
    simulation.crash(second, silent=True)
    simulation.advance(5)
    assert simulation.tally["port refused"] == 0
    again = simulation.start(address_of(1, 1001), seeds=[first.address])
    simulation.advance(5)
    assert simulation.tally["port refused"] > 0
    assert len(again.node.state.live) == 2


def test_start_rejects_address_in_use() -> None:
    simulation, _ = cluster(1)
    with pytest.raises(ValueError, match="in use"):
        simulation.start(address_of(0))


def test_in_flight_datagrams_can_be_dropped_and_duplicated() -> None:
    simulation, (first, second) = cluster(2)
    simulation.submit(first, Join("red", "a", b"\x01", create=True))
    simulation.advance(0.0006)
    simulation.repeat_in_flight(1)
    simulation.lose_in_flight(100)
    assert simulation.tally["repeated in flight"] == 1
    assert simulation.tally["lost in flight"] >= 2
    simulation.advance(1)
    assert set(second.node.state.views["red"]) == {"a"}


def test_hosts_are_distinct() -> None:
    assert len({host_of(slot) for slot in range(2000)}) == 2000
    assert host_of(0) == "10.0.0.1"


def test_trace_lists_events_datagrams_and_faults() -> None:
    out = io.StringIO()
    simulation, processes = cluster(2, watchers=[Trace(out)])
    simulation.submit(processes[0], Join("red", "a", b"\x01", create=True))
    simulation.advance(0.1)
    simulation.crash(processes[1])
    text = out.getvalue()
    assert "10.0.0.2:1000      MemberJoinedGroup red True a" in text
    assert "Ping" in text
    assert "arrives" in text
    assert text.splitlines()[-1].endswith("10.0.0.2:1000      crash")
