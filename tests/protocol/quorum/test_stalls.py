"""The lease ends in real time however the process stalls, and stalls alone never end it."""

from math import inf

import pytest
import trio
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossipgroups.protocol.quorum.lease import GRACE_PERIODS, LEASE_PERIODS, Lease
from gossipgroups.protocol.quorum.standing import Tally
from gossipgroups.testing import Line
from sims.overlaps.fleet import named, play
from tests.support.ordinary_work import record_calls

TALLY, HOSTS = Tally(voters=3, reached=3), [[b"b"], [b"c"]]
ROUND_TRIP = 0.01


class Process:
    """A lease with a probe period of 1 s, in a process that stalls. Pings are acked until `cut_at`."""

    def __init__(self, cut_at=inf):
        self.time = self.stalled = 0.0
        self.acked_at = -inf
        """The real time of the latest ping that the network has answered."""
        self.lapsed_at = inf
        self._cut_at = cut_at
        self._pings = []
        self._lease = Lease(1.0, lambda node_id, now: self._pings.append((node_id, self.time)))
        self._lease.begin()

    def run(self, seconds):
        end = self.time + seconds
        while True:
            self._turn()
            acks_at = [sent_at + ROUND_TRIP for _, sent_at in self._pings]
            wake_at = min([self._lease.next_step(self.time - self.stalled) + self.stalled, *acks_at])
            self.time = min(max(wake_at, self.time + 1e-7), end)
            if self.time == end:
                return

    def stall(self, seconds):
        self.time += seconds
        self.stalled += seconds
        self._lease.on_stall(seconds)

    def _turn(self):
        now = self.time - self.stalled
        for node_id, sent_at in [ping for ping in self._pings if ping[1] + ROUND_TRIP <= self.time]:
            self._pings.remove((node_id, sent_at))
            if sent_at < self._cut_at:
                self.acked_at = max(self.acked_at, sent_at)
                self._lease.on_probe(node_id, sent_at - self.stalled, is_regular=False, is_acked=True)
        self._lease.count(TALLY, True, now)
        if self._lease.is_due(now):
            self._lease.step(TALLY, HOSTS, [], now)
        if not self._lease.is_valid(now):
            self.lapsed_at = min(self.lapsed_at, self.time)


def rhythms(longest_stall):
    """Seconds of running and of stalling, which a process repeats."""
    gaps = st.sampled_from([0.001, 0.05]) | st.floats(0.001, 6)
    return st.lists(st.tuples(gaps, st.floats(0.06, longest_stall)), min_size=1, max_size=4)


def follow(process, rhythm, seconds):
    while process.time < seconds:
        for gap, stall in rhythm:
            process.run(gap)
            process.stall(stall)


@settings(max_examples=60)
@given(rhythms(longest_stall=5), st.floats(0.1, 10))
@example([(0.001, 4.035808975690361)], 1.0)  # a rounding error must not look like a renewal
def test_lease_ends_in_the_first_turn_after_its_real_time(rhythm, cut_at):
    process = Process(cut_at)
    follow(process, rhythm, 45)
    longest = max(stall for _, stall in rhythm)
    assert LEASE_PERIODS - 0.001 < process.lapsed_at - process.acked_at < LEASE_PERIODS + longest + 0.001


@settings(max_examples=60)
@given(rhythms(longest_stall=60))
def test_stalls_of_any_length_do_not_end_a_lease_that_the_voters_renew(rhythm):
    process = Process()
    follow(process, rhythm, 60)
    process.run(GRACE_PERIODS + 1)
    assert process.lapsed_at == inf


def test_long_stalls_give_a_node_that_is_cut_off_only_one_chance():
    process = Process(cut_at=0.5)
    process.run(1)
    process.stall(30)
    follow(process, [(0.05, 1.5)], 60)
    assert process.lapsed_at < 31 + GRACE_PERIODS + 1.55


async def keep_stalling(fleet, host, stall):
    while True:
        await fleet.pause(host, stall, is_busy=True)
        await trio.sleep(0.05)


@pytest.mark.long
@pytest.mark.parametrize("stall", [0.1, 0.9, 1.5, 5])
def test_stalling_owner_that_is_cut_off_ends_its_runs_in_time(stall):
    async def scene(fleet):
        owner = fleet.workers()[0]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_stalling, fleet, owner, stall)
            await trio.sleep(10)
            fleet.network.partition([owner])
            await trio.sleep(LEASE_PERIODS + stall + 0.1)
            running = set(fleet.running().values())
            nursery.cancel_scope.cancel()
        return owner in running

    assert not play(scene, named("w", 3))


@pytest.mark.long
@pytest.mark.parametrize(("stall", "loss"), [(0.1, 0.05), (0.9, 0.05), (3, 0.05), (20, 0)])
def test_minute_of_stalls_moves_no_job(stall, loss):
    async def scene(fleet):
        owner = fleet.workers()[0]
        with trio.move_on_after(60):
            await keep_stalling(fleet, owner, stall)
        fleet.network.resume(owner)
        await trio.sleep(5)
        return fleet.figures().starts

    assert play(scene, named("w", 3), line=Line(loss=loss)) == 0


@pytest.mark.long
def test_short_stalls_do_not_make_a_node_ping_its_voters(monkeypatch):
    pings = record_calls(monkeypatch, Lease, "_ping_voters", when=lambda *arguments: True)

    async def scene(fleet):
        pings.clear()
        for _ in range(15):
            await fleet.pause("w0", 0.1, is_busy=True)
            await trio.sleep(1.37)
        return fleet.coordinators["w0"].stats()["stalls"]

    assert play(scene, named("w", 12))
    assert not pings
