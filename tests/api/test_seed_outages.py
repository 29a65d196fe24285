"""Workers with `on_ready` through outages of their seeds, in virtual time."""

import asyncio
import signal
import socket
import sys
from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.joining.contacts import Contacts
from gossipgroups.protocol.node import Node
from gossipgroups.testing import Line, SimulatedNetwork

WORKERS = ("a", "b", "c", "d")


class Site:
    def __init__(self, network, nursery):
        self.network, self.nursery = network, nursery
        self.returned, self.ready, self.starts = set(), set(), []

    def start_seed(self, host="seed"):
        async def main():
            async with gg.open_coordinator("seed", bind="0.0.0.0:7946", seeds=()):
                await trio.sleep_forever()

        self.nursery.start_soon(self.network.run, host, main)

    def start_worker(self, host, url="gossip://seed", **options):
        async def job():
            self.starts.append(host)
            await asyncio.Event().wait()

        async def work(coordinator):
            self.ready.add(host)
            await coordinator.join_group("g", create=True)
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(gg.run_in_one(coordinator, "g", job))

        async def main():
            async with gg.get_coordinator(url, host, on_ready=work, **options):
                self.returned.add(host)
                await asyncio.Event().wait()

        self.nursery.start_soon(self.network.run_asyncio, host, main)


@asynccontextmanager
async def open_site(seed=0):
    with SimulatedNetwork(seed, hosts=("seed", *WORKERS)) as network:
        async with trio.open_nursery() as nursery:
            yield Site(network, nursery)
            nursery.cancel_scope.cancel()


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3, 6))
async def test_returning_seed_does_not_double_the_job_of_an_old_worker(autojump_clock, seed):
    async with open_site(seed) as site:
        site.start_seed()
        site.start_worker("a")
        await trio.sleep(5)
        site.network.crash("seed")
        site.start_worker("b")
        site.start_worker("c")
        await trio.sleep(10)
        assert site.ready == {"a"}
        site.start_seed()
        site.start_worker("d")
        site.network.cut("a", "seed")  # loses its first attempt
        await trio.sleep(1)
        site.network.heal()
        await trio.sleep(5)
        assert (site.ready, site.starts) == (set(WORKERS), ["a"])


@pytest.mark.long
@pytest.mark.parametrize("between", [(), ("10.9.9.9",)], ids=["no record", "stale record"])
@pytest.mark.parametrize("offset", [0, 1.7, 3.4])
async def test_moved_seed_does_not_double_the_job_after_a_long_outage(autojump_clock, between, offset):
    async with open_site() as site:
        site.network.name("gossip", site.network.address("seed"))
        site.start_seed()
        site.start_worker("a", "gossip://gossip")
        await trio.sleep(5)
        site.network.crash("seed")
        site.network.name("gossip", *between)
        await trio.sleep(450 + offset)  # the lookups of "a" back off to one in 5 s
        site.start_worker("b", "gossip://gossip")
        await trio.sleep(4.9)
        site.start_seed("d")
        site.network.name("gossip", site.network.address("d"))
        await trio.sleep(15)
        assert (site.ready, site.starts) == ({"a", "b"}, ["a"])


@pytest.mark.long
async def test_waiting_worker_does_not_complete_the_joins_of_others(autojump_clock):
    async def join_through_a():
        async with gg.open_coordinator("c", seeds=["a"], join_timeout=30):
            pass

    async with open_site() as site:
        site.start_worker("a", "gossip://seed?bind=0.0.0.0:7946")
        site.start_worker("b", "gossip://seed,a")
        with pytest.raises(gg.SeedsUnreachable):
            await site.network.run("c", join_through_a)
        assert not site.ready
        site.start_seed()
        await trio.sleep(15)
        assert (site.ready, len(site.starts)) == ({"a", "b"}, 1)


@pytest.mark.long
@pytest.mark.parametrize("before", [(), ("10.9.9.9",)], ids=["no record", "stale record"])
@pytest.mark.parametrize("after", ["seed", "a"])
async def test_worker_follows_a_name_that_resolves_late(autojump_clock, before, after):
    async with open_site() as site:
        site.network.name("gossip", *before)
        site.start_seed()
        site.start_worker("a", "gossip://gossip?bind=0.0.0.0:7946&advertise=a")
        await trio.sleep(60)
        assert not site.ready
        site.network.name("gossip", site.network.address(after))
        await trio.sleep(15)
        assert site.starts == ["a"]


async def test_long_outage_is_logged_hourly(autojump_clock, caplog):
    async with open_site() as site:
        site.start_worker("a", "gossip://missing?seed_interval=600")
        await trio.sleep(24 * 3600)
    counts = Counter("still waiting for a seed (missing:7946)" in message for message in caplog.messages)
    assert counts == {True: 29, False: 1}  # six more in the first hour, and the failed lookup
    assert "none resolves to an address" in caplog.messages[-1]


async def test_lease_begins_when_the_worker_is_ready(autojump_clock, caplog):
    async with open_site() as site:
        site.start_worker("a", lease=10)
        await trio.sleep(20)
        site.start_seed()
        await trio.sleep(9)
        assert site.starts == ["a"]
        assert "its lease" not in caplog.text
        await trio.sleep(9)
        assert "its lease" in caplog.text


async def test_start_alone_ends_the_wait(autojump_clock):
    async with open_site() as site:
        site.start_worker("a", "gossip://seed?start_alone=yes")
        await trio.sleep(10)
        assert site.starts == ["a"]


async def test_blocking_start_returns_after_a_second(autojump_clock):
    def main():
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with gg.get_coordinator("gossip://seed", on_ready=lambda _: notes.append("ready")) as coordinator:
            notes.append("returned")
            coordinator.wait_stopped().get()

    notes = []
    async with open_site() as site:
        site.nursery.start_soon(site.network.run_threads, "a", main)
        await trio.sleep(1.1)
        assert notes == ["returned"]
        site.start_seed()
        await trio.sleep(5)
        assert notes == ["returned", "ready"]


@pytest.mark.long
@pytest.mark.parametrize(
    ("members", "size", "mtu"), [(1, 500, 500), (5, 500, 500), (40, 500, 500), (10, 100, 1000), (50, 20, 576)]
)
async def test_unfinished_download_is_not_reported_as_a_missing_seed(
    autojump_clock, caplog, members, size, mtu
):
    async with open_site() as site, gg.open_coordinator("seed", bind="seed:7946", seeds=()) as seed:
        for number in range(members):
            await seed.join_group("large", bytes(size), member_id=f"member-{number}", create=True)
        site.network.line = site.network.line.but(mtu=mtu)
        site.start_worker("a")
        with pytest.raises(gg.SeedsUnreachable, match="large datagrams"):
            async with gg.open_coordinator("b", bind="b:7946", seeds=["seed"], join_timeout=6):
                pass
        assert not site.ready
    assert "still waiting for the cluster's state" in caplog.text
    assert "still waiting for a seed" not in caplog.text


async def test_seed_that_opens_with_part_of_the_state_warns(autojump_clock, caplog, monkeypatch):
    """Records arrive without any ack, and then their sender is lost."""
    monkeypatch.setattr(Contacts, "on_ack", lambda *_: None)

    async def lose_the_seed():
        await trio.sleep(1)
        site.network.partition(["seed"])

    async with open_site() as site, gg.open_coordinator("seed", bind="seed:7946", seeds=()) as seed:
        await seed.create_group("g")
        site.nursery.start_soon(lose_the_seed)
        async with gg.open_coordinator("b", bind="b:7946", seeds=["seed", "b"]):
            assert "starting with incomplete membership" in caplog.text


@pytest.mark.long
@pytest.mark.parametrize("members", [10, 20, 40])
async def test_start_fails_if_updates_arrive_but_large_datagrams_do_not(autojump_clock, members):
    async def update():
        for number in range(1000):
            await seed.update_capabilities("large", number, member_id="member-0", wait=False)
            await trio.sleep(0.2)

    async with open_site() as site, gg.open_coordinator("seed", bind="seed:7946", seeds=()) as seed:
        for number in range(members):
            await seed.join_group("large", bytes(100), member_id=f"member-{number}", create=True)
        await trio.sleep(10)
        site.network.line = site.network.line.but(mtu=1000)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(update)
            with pytest.raises(gg.SeedsUnreachable):
                async with gg.open_coordinator("b", bind="b:7946", seeds=["seed"]):
                    pass
            nursery.cancel_scope.cancel()


async def test_start_ends_once_it_has_the_state_even_if_the_digests_never_match(autojump_clock, monkeypatch):
    """A flood of changes keeps the join itself from completing."""
    monkeypatch.setattr(Node, "joined", False)
    async with open_site() as site:
        site.start_seed()
        site.start_worker("a")
        await trio.sleep(15)
        assert site.starts == ["a"]


@pytest.mark.long
async def test_download_resumes_when_large_datagrams_arrive_again(autojump_clock):
    async with open_site() as site, gg.open_coordinator("seed", bind="seed:7946", seeds=()) as seed:
        await seed.join_group("large", bytes(500), create=True)
        site.network.line = Line(mtu=500)
        site.start_worker("a")
        await trio.sleep(30)
        assert not site.ready
        site.network.line = Line()
        await trio.sleep(10)
        assert site.starts == ["a"]


def break_lookups(monkeypatch, seconds, code=socket.EAI_AGAIN, delay=0.0):
    look_up, until = SimulatedNetwork.look_up, trio.current_time() + seconds

    async def failing(network, name):
        if name == "a" and trio.current_time() < until:
            await trio.sleep(delay)
            raise socket.gaierror(code, "lookup failed")
        return await look_up(network, name)

    monkeypatch.setattr(SimulatedNetwork, "look_up", failing)


@pytest.mark.long
@pytest.mark.parametrize("delay", [0, 1000], ids=["failing", "hung"])
@pytest.mark.parametrize("options", ["bind=a:0", "advertise=a", "advertise=a&start_alone=yes"])
async def test_start_outlasts_an_outage_of_its_own_name(autojump_clock, monkeypatch, caplog, options, delay):
    break_lookups(monkeypatch, 100, delay=delay)
    async with open_site() as site:
        site.start_seed()
        site.start_worker("a", f"gossip://seed?{options}")
        await trio.sleep(1.1)
        assert (site.returned, site.ready) == ({"a"}, set())
        await trio.sleep(135)
        assert site.starts == ["a"]
    assert ["cannot resolve 'a'" in message for message in caplog.messages] == [True, True]


@pytest.mark.parametrize("is_stale", [False, True], ids=["unpublished", "stale"])
async def test_own_name_is_resolved_again_after_the_wait_for_a_seed(autojump_clock, monkeypatch, is_stale):
    look_up, addresses = SimulatedNetwork.look_up, []

    async def published_late(network, name):
        if trio.current_time() >= 20:
            return await look_up(network, name)
        if is_stale and name == "a":
            return await look_up(network, "b")
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    async def work(coordinator):
        addresses.append(coordinator.node.address.host)

    async def main():
        async with gg.get_coordinator("gossip://seed?advertise=a", on_ready=work):
            await asyncio.sleep(40)

    monkeypatch.setattr(SimulatedNetwork, "look_up", published_late)
    async with open_site() as site:
        site.start_seed()
        await site.network.run_asyncio("a", main)
        assert addresses == [site.network.address("a")]


async def test_stop_ends_the_wait_for_its_own_name(autojump_clock, monkeypatch):
    break_lookups(monkeypatch, 100)
    async with open_site() as site:
        site.start_worker("a", "gossip://seed?advertise=a")
        await trio.sleep(5)
    assert trio.current_time() < 6


async def test_unknown_own_name_fails_the_start(autojump_clock, monkeypatch):
    async def main():
        with pytest.raises(gg.InvalidValue, match="resolve"):
            async with gg.get_coordinator("gossip://seed?advertise=a", on_ready=print):
                pass

    break_lookups(monkeypatch, 100, socket.EAI_NONAME)
    async with open_site() as site:
        await site.network.run_asyncio("a", main)
