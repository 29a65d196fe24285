"""`ask` lists the members that it misses during a short outage, and none that has really gone."""

from contextlib import asynccontextmanager

import pytest
import trio

from gossipgroups import Config, open_coordinator
from gossipgroups.protocol.messaging.silent import MAX_AGE, MAX_RECORDS
from gossipgroups.testing import SimulatedNetwork
from tests.tiers import defer

pytestmark = pytest.mark.long

GROUP = "caches"
ASKERS = pytest.mark.parametrize("asker", ["witness", "newcomer"])


def open_on(name, **options):
    return open_coordinator(name, bind="0.0.0.0:7946", seeds=["a:7946"], start_alone=name == "a", **options)


class Caches:
    """The members "a" to "d", each on the host of its name."""

    def __init__(self, network, nursery):
        self.network, self._nursery = network, nursery
        self.coordinators, self.stops = {}, {}

    async def start(self, name, host=None):
        async def serve():
            async with open_on(name) as coordinator:
                coordinator.answer(GROUP, "evict", lambda sender, key: None)
                await coordinator.join_group(GROUP, create=True)
                self.coordinators[name] = coordinator
                has_joined.set()
                await stop.wait()

        has_joined, stop = trio.Event(), trio.Event()
        self.stops[name] = stop
        self._nursery.start_soon(self.network.run, host or name, serve)
        await has_joined.wait()

    async def until_evicted(self, name):
        while any(name in self.coordinators[other].get_members(GROUP) for other in "abc"):
            await trio.sleep(0.05)

    async def ask(self, asker, group=GROUP, delay=0, **options):
        async def join_and_ask():
            async with open_on("newcomer", **options) as coordinator:
                await trio.sleep(delay)
                return await coordinator.ask(group, "evict")

        if asker == "newcomer":
            return await self.network.run("newcomer", join_and_ask)
        return await self.network.run("a", self.coordinators["a"].ask, group, "evict")


@asynccontextmanager
async def running_caches(seed=1):
    with SimulatedNetwork(seed=seed, hosts=[*"abcd", "spare", "newcomer"]) as network, trio.fail_after(600):
        async with trio.open_nursery() as nursery:
            caches = Caches(network, nursery)
            for name in "abcd":
                await caches.start(name)
            await trio.sleep(10)
            yield caches
            nursery.cancel_scope.cancel()


@ASKERS
@pytest.mark.parametrize("seconds", defer([1, 2, 3, 4, 6], to="extended", keep=[1, 4]))
async def test_member_is_reached_or_listed_at_any_moment_of_a_short_outage(autojump_clock, asker, seconds):
    async with running_caches(seed=seconds) as caches:
        caches.network.partition({"d"})
        await trio.sleep(seconds)
        replies = await caches.ask(asker)
        assert (set(replies.values), set(replies.failed)) == (set("abc"), {"d"})
        caches.network.heal()
        await trio.sleep(30)
        replies = await caches.ask(asker)
        assert (set(replies.values), replies.failed) == (set("abcd"), {})


@pytest.mark.parametrize("cut_off", ["a", "d"], ids=["asker", "recipient"])
async def test_open_call_outlasts_an_outage_of_three_seconds(autojump_clock, cut_off):
    async def heal():
        await trio.sleep(3)
        assert "a" not in caches.coordinators["d"].get_members(GROUP) or "d" not in asker.get_members(GROUP)
        caches.network.heal()

    async with running_caches() as caches, trio.open_nursery() as nursery:
        asker = caches.coordinators["a"]
        caches.network.partition({cut_off})
        nursery.start_soon(heal)
        replies = await caches.ask("witness")
        assert (set(replies.values), replies.failed) == (set("abcd"), {})


@pytest.mark.parametrize(("silent", "least", "most"), [(False, 0, 2), (True, 6, 10)], ids=["kill", "loss"])
async def test_open_call_waits_only_for_a_silent_node_and_not_for_long(autojump_clock, silent, least, most):
    async with running_caches() as caches:
        caches.network.crash("d", silent=silent)
        started = trio.current_time()
        replies = await caches.coordinators["a"].ask(GROUP, "evict", timeout=60)
        assert replies.failed == {"d": "gone"}
        assert least <= trio.current_time() - started < most


async def test_asker_that_is_cut_off_lists_everybody_else(autojump_clock):
    async with running_caches() as caches:
        caches.network.partition({"a"})
        for _ in range(6):
            await trio.sleep(1)
            replies = await caches.coordinators["a"].ask(GROUP, "evict", timeout=0.1)
            assert set(replies.failed) == set("bcd")
        await trio.sleep(120)
        assert (await caches.ask("witness")).failed == dict.fromkeys("bcd", "gone")
        caches.network.crash("d", silent=True)
        caches.network.heal()
        await trio.sleep(30)
        replies = await caches.ask("witness")
        assert (set(replies.values), replies.failed) == (set("abc"), {})


@pytest.mark.parametrize(("lost", "pause"), [("cd", 0), ("bcd", 20)], ids=["half", "one by one"])
async def test_losses_that_are_no_sign_of_being_cut_off_are_not_listed_for_long(autojump_clock, lost, pause):
    async with running_caches() as caches:
        if pause:
            await caches.start("spare")
        for name in lost:
            caches.network.crash(name, silent=True)
            await trio.sleep(pause)
        await trio.sleep(20)
        assert (await caches.ask("witness")).failed == {}


@ASKERS
async def test_lost_machine_is_listed_without_a_wait_and_not_for_long(autojump_clock, asker):
    async with running_caches() as caches:
        await caches.coordinators["d"].join_group(GROUP, member_id="hosted")
        await caches.coordinators["d"].join_group(GROUP, member_id="former")
        await caches.coordinators["d"].leave_group(GROUP, member_id="former")
        await caches.coordinators["a"].create_group("empty")
        caches.network.crash("d", silent=True)
        await caches.until_evicted("d")
        started = trio.current_time()
        replies = await caches.ask(asker)
        assert trio.current_time() - started < 3
        assert replies.failed == {"d": "gone", "hosted": "gone"}
        assert "fallen silent" in replies.details["d"]
        assert (await caches.ask(asker, "empty")).failed == {}
        await trio.sleep_until(started + 7)
        assert (await caches.ask(asker)).failed == {}


@ASKERS
@pytest.mark.parametrize("end", ["stop", "kill", "leave", "restart", "replace"])
async def test_member_that_has_really_gone_is_not_listed(autojump_clock, asker, end):
    async with running_caches() as caches:
        if end == "stop":
            caches.stops["d"].set()
        else:
            if end == "leave":
                await caches.coordinators["d"].leave_group(GROUP)
            caches.network.crash("d", silent=end != "kill")
        await caches.until_evicted("d")
        if end == "leave":
            await trio.sleep(4)  # until its node is dead too
        elif end == "restart":
            await caches.start("d", host="spare")
        elif end == "replace":
            await caches.start("e", host="d")
        assert (await caches.ask(asker)).failed == {}


async def test_records_for_a_newcomer_are_limited_in_number_and_age(autojump_clock):
    # The records fill several datagrams, which the simulated network reorders.
    patient = {"config": Config(return_timeout=10 * MAX_AGE), "delay": 0.1}
    async with running_caches() as caches:
        for number in range(MAX_RECORDS):
            await caches.coordinators["d"].join_group(GROUP, member_id=f"hosted-{number}")
        caches.network.crash("d", silent=True)
        await caches.until_evicted("d")
        assert len((await caches.ask("witness")).failed) == MAX_RECORDS + 1
        assert len((await caches.ask("newcomer", **patient)).failed) == MAX_RECORDS
        await trio.sleep(MAX_AGE)
        replies = await caches.ask("newcomer", **patient)
        assert (set(replies.values), replies.failed) == (set("abc"), {})
