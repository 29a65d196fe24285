"""Many calls of `ask` at once, over distant, unreliable and thin links."""

from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.messaging.link import SHARED_SLOTS
from gossipgroups.testing import Constant, Line, SimulatedNetwork, Uniform

pytestmark = pytest.mark.long

ROUND_TRIP = 0.08
NEAR, FAR = Line(latency=Constant(0.0002)), Line(latency=Constant(ROUND_TRIP / 2))
THIN = Line(latency=Constant(0), bandwidth=125_000)
"""1 Mbit/s, which 40 large replies block for as long as a probe lasts."""
LARGE = 990


@dataclass
class Fleet:
    """An asker and its recipients, which count the calls of their handlers."""

    network: SimulatedNetwork
    work: float
    reply_size: int
    asker: gg.Coordinator | None = None
    recipients: list = field(default_factory=list)
    stopping: trio.Event = field(default_factory=trio.Event)
    asked: int = 0
    handled: Counter = field(default_factory=Counter)
    outcomes: Counter = field(default_factory=Counter)
    slow: dict = field(default_factory=dict)
    """The seconds of work for the requests that do not take `work`, by their numbers."""
    stalled_until: float = 0.0

    async def handle(self, sender, value):
        self.handled[value[0]] += 1
        await trio.sleep_until(self.stalled_until)
        await trio.sleep(self.slow.get(value[0], self.work))
        return [value[0], bytes(self.reply_size)]

    async def ask(self, size=0, patience=10):
        number = self.asked = self.asked + 1
        member = self.recipients[number % len(self.recipients)].member_id
        replies = await self.asker.ask("g", "t", [number, bytes(size)], to=member, timeout=patience)
        assert all(value[0] == number for value in replies.values.values())
        self.outcomes[replies.failed.get(member, "answered")] += 1

    async def burst(self, count=50, size=0):
        """Ask each recipient that many times at once, and return the seconds until the last outcome."""
        started = trio.current_time()
        async with trio.open_nursery() as nursery:
            for _ in range(count * len(self.recipients)):
                nursery.start_soon(self.ask, size)
        return trio.current_time() - started

    def check_all_answered_once(self):
        assert self.outcomes == {"answered": self.asked}
        assert self.handled == Counter(range(1, self.asked + 1))

    async def check_no_suspicion(self):
        await trio.sleep(2)
        assert not any(node.stats()["suspicions"] for node in [self.asker, *self.recipients])


@asynccontextmanager
async def open_fleet(recipients=1, line=NEAR, work=0.0, reply_size=0, seed=0):
    async def serve(name):
        async with gg.open_coordinator(name, bind="0.0.0.0:7946", seeds="asker") as coordinator:
            if name == "asker":
                fleet.asker = coordinator
                await trio.sleep_forever()
            coordinator.answer("g", "t", fleet.handle, concurrency=64)
            await coordinator.join_group("g", create=True)
            fleet.recipients.append(coordinator)
            await fleet.stopping.wait()

    hosts = ["asker", *(f"h{number}" for number in range(recipients))]
    with SimulatedNetwork(seed, hosts=hosts, line=line) as network:
        fleet = Fleet(network, work, reply_size)
        async with trio.open_nursery() as nursery:
            for host in hosts:
                nursery.start_soon(network.run, host, serve, host)
            await trio.sleep(10)  # until the ack timeout has adapted to the idle network
            yield fleet
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("size", "round_trips"), [(0, 3), (LARGE, 8)])
async def test_burst_to_a_distant_node_takes_a_few_round_trips(autojump_clock, size, round_trips):
    async with open_fleet(line=FAR, reply_size=size) as fleet:
        assert await fleet.burst(size=size) <= round_trips * ROUND_TRIP
        fleet.check_all_answered_once()


async def test_lone_request_gets_a_large_reply_in_one_round_trip(autojump_clock):
    async with open_fleet(line=FAR, work=0.5, reply_size=LARGE) as fleet:
        assert await fleet.burst(1) == pytest.approx(fleet.work + ROUND_TRIP, abs=0.01)


async def test_slow_handlers_run_side_by_side(autojump_clock):
    async with open_fleet(work=0.02) as fleet:
        assert await fleet.burst() <= 2 * fleet.work


async def test_one_call_reaches_hundreds_of_hosted_members(autojump_clock):
    async with open_fleet(line=FAR) as fleet:
        (host,) = fleet.recipients
        for number in range(400):
            host.answer("hosted", "t", lambda sender, value: value, member_id=f"m{number}")
            await host.join_group("hosted", create=True, member_id=f"m{number}", wait=False)
        await trio.sleep(10)
        replies = await fleet.asker.ask("hosted", "t", 1)
        assert (len(replies.values), replies.failed) == (400, {})


@pytest.mark.parametrize("size", [200, LARGE])
@pytest.mark.parametrize("latency", [Constant(0.06), Uniform(0.01, 0.16)], ids=["longer route", "jitter"])
async def test_delay_from_elsewhere_does_not_hold_up_steady_requests(autojump_clock, latency, size):
    async with open_fleet(work=0.2, reply_size=size) as fleet, trio.open_nursery() as nursery:
        for number in range(200):
            if number == 10:
                fleet.network.ingress["asker"] = Line(latency=latency)
            nursery.start_soon(fleet.ask, 0, 2)
            await trio.sleep(0.1)
    fleet.check_all_answered_once()


@pytest.mark.parametrize("work", [0.5, 2.0])
async def test_surplus_for_a_slow_handler_is_refused_instead_of_started_too_late(autojump_clock, work):
    async with open_fleet(work=work) as fleet:
        async with trio.open_nursery() as nursery:
            for _ in range(1000):
                nursery.start_soon(fleet.ask, 0, 5)
        assert set(fleet.outcomes) == {"answered", "busy"}
        assert len(fleet.handled) == fleet.outcomes["answered"] >= SHARED_SLOTS * (4 // work)


async def test_burst_whose_last_requests_only_just_fit_is_answered(autojump_clock):
    async with open_fleet(work=1.5) as fleet, trio.open_nursery() as nursery:
        for _ in range(3 * SHARED_SLOTS):
            nursery.start_soon(fleet.ask, 0, 5)
    fleet.check_all_answered_once()


@pytest.mark.parametrize("stragglers", [1, 2])
@pytest.mark.parametrize("slow_work", [2.6, 3.2, 3.8])
async def test_slow_replies_do_not_get_the_rest_of_a_burst_refused(autojump_clock, stragglers, slow_work):
    async with open_fleet(work=0.5) as fleet, trio.open_nursery() as nursery:
        fleet.slow = dict.fromkeys(range(1, stragglers + 1), slow_work)
        for _ in range(8 * SHARED_SLOTS):
            nursery.start_soon(fleet.ask, 0, 5)
    fleet.check_all_answered_once()


@pytest.mark.parametrize("after", [0, 0.05], ids=["cold start", "midway"])
async def test_stall_of_a_handler_does_not_get_a_burst_refused(autojump_clock, after):
    async with open_fleet(work=0.02) as fleet, trio.open_nursery() as nursery:
        for _ in range(300):
            nursery.start_soon(fleet.ask, 0, 5)
        await trio.sleep(after)
        fleet.stalled_until = trio.current_time() + 2.6
    fleet.check_all_answered_once()


@pytest.mark.parametrize("pause", [0, 0.003], ids=["burst", "stream"])
async def test_outage_does_not_get_queued_requests_refused(autojump_clock, pause):
    async def interrupt():
        await trio.sleep(0.05)
        fleet.network.partition({"h0"})
        await trio.sleep(1.2)
        fleet.network.heal()

    async with open_fleet(work=0.02) as fleet, trio.open_nursery() as nursery:
        nursery.start_soon(interrupt)
        for _ in range(500):
            nursery.start_soon(fleet.ask, 0, 2.8)
            await trio.sleep(pause)
    fleet.check_all_answered_once()


async def test_one_request_finds_out_that_a_slow_start_was_no_stall(autojump_clock):
    async with open_fleet(work=3) as fleet, trio.open_nursery() as nursery:
        for _ in range(200):
            nursery.start_soon(fleet.ask, 0, 5)
    assert fleet.outcomes == {"answered": SHARED_SLOTS, "timeout": 1, "busy": 200 - SHARED_SLOTS - 1}


async def test_request_that_was_never_sent_says_why(autojump_clock):
    async with open_fleet(work=60) as fleet, trio.open_nursery() as nursery:
        nursery.start_soon(fleet.burst, 100)
        await trio.sleep(1)
        replies = await fleet.asker.ask("g", "t", [0], timeout=1)
        assert replies.failed == {"h0": "busy"}
        assert "too many requests are waiting" in replies.details["h0"]


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("size", [0, LARGE])
async def test_bursts_survive_loss_duplication_reordering_and_a_thin_link(autojump_clock, size, seed):
    line = Line(latency=Constant(0.005), loss=0.02, duplication=0.1, reordering=0.1, held_back=0.03)
    async with open_fleet(4, line, work=0.02, reply_size=size, seed=seed) as fleet:
        fleet.network.ingress["asker"] = THIN
        for _ in range(3):
            await fleet.burst(size=size)
        fleet.check_all_answered_once()
        await fleet.check_no_suspicion()


@pytest.mark.parametrize(("recipients", "work"), [(1, 0), (7, 0), (7, 0.02), (7, 1.0), (16, 0)])
async def test_replies_that_turn_large_cause_no_suspicion_on_a_thin_link(autojump_clock, recipients, work):
    async with open_fleet(recipients, work=work) as fleet:
        fleet.network.ingress["asker"] = THIN
        for fleet.reply_size in 0, 0, LARGE, LARGE:
            await fleet.burst(350 // max(recipients, 7))
        fleet.check_all_answered_once()
        await fleet.check_no_suspicion()


@pytest.mark.parametrize(("recipients", "work"), [(1, 0), (7, 0), (7, 0.02)])
@pytest.mark.parametrize("thin", ["ingress", "egress"])
async def test_overloaded_thin_link_stays_useful_and_causes_no_suspicion(
    autojump_clock, thin, recipients, work
):
    request_size, reply_size = (0, LARGE) if thin == "ingress" else (LARGE, 0)
    seconds, capacity = 4, THIN.bandwidth // LARGE
    async with open_fleet(recipients, work=work, reply_size=reply_size) as fleet:
        getattr(fleet.network, thin)["asker"] = THIN
        async with trio.open_nursery() as nursery:
            for _ in range(3 * capacity * seconds):
                nursery.start_soon(fleet.ask, request_size, 2)
                await trio.sleep(1 / (3 * capacity))
        assert fleet.outcomes["answered"] >= capacity * seconds
        assert fleet.outcomes["timeout"] < fleet.asked / 20, "the surplus should be refused unsent"
        assert set(fleet.handled.values()) == {1}
        await fleet.check_no_suspicion()


@pytest.mark.parametrize("line", [NEAR, FAR, Line(latency=Constant(0.15))], ids=["near", "far", "very far"])
async def test_stopping_member_stays_until_its_large_replies_are_fetched(autojump_clock, line):
    async with open_fleet(line=line, work=2.0, reply_size=LARGE) as fleet:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fleet.burst)
            await trio.sleep(1)
            fleet.stopping.set()
        fleet.check_all_answered_once()
        await trio.sleep(1)
        assert fleet.asker.get_members("g") == set()
