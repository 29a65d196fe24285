"""A node behind a thin, distant or congested link, in virtual time."""

from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from statistics import median

import pytest
import trio

import gossipgroups as gg
from gossipgroups.cli.check.running import diagnose_running
from gossipgroups.protocol.ids import Address
from gossipgroups.runtime.logs.flapping import MAX_GAP
from gossipgroups.testing import Constant, Line, Uniform
from sims.harness.coordinators import open_coordinators
from tests.support.check_evidence import running

CORE = ("a", "b", "c")
KBIT = 125


@asynccontextmanager
async def data_centre(members=0, size=0):
    """Yield three seeds that host these members, and their hosts, among which "edge" is free."""
    async with open_coordinators(1, (*CORE, "edge")) as hosts:
        seeds = [await hosts.start(name, seeds=CORE) for name in CORE]
        async with trio.open_nursery() as nursery:
            for number in range(members):
                nursery.start_soon(
                    partial(seeds[0].join_group, "g", "x" * size, member_id=str(number), create=True)
                )
        await trio.sleep(3)
        yield hosts, seeds


def connect(hosts, round_trip, kbit=1e9, queue=256_000):
    line = Line(latency=Constant(round_trip / 2), bandwidth=kbit * KBIT, queue=queue)
    hosts.network.ingress["edge"] = hosts.network.egress["edge"] = line


@pytest.mark.long
@pytest.mark.parametrize(
    ("members", "size", "round_trip", "kbit", "queue"),
    [
        (300, 400, 0.08, 1000, 256_000),
        (300, 400, 0.4, 1e9, 256_000),
        (300, 400, 0.08, 256, 256_000),
        (200, 400, 0.08, 1000, 16_000),
        (3000, 10, 0.08, 256, 256_000),
    ],
)
async def test_start_fetches_the_whole_state_about_once(
    members, size, round_trip, kbit, queue, autojump_clock, caplog
):
    async with data_centre(members, size) as (hosts, _):
        connect(hosts, round_trip, kbit, queue)
        edge = await hosts.start("edge", seeds=CORE)
        assert len(edge.get_members("g")) == members
        await trio.sleep(5)
        state = sum(len(record.packed) for record in edge._handle.snapshot.view("g").values())
        assert edge.stats()["received_bytes"] < 2.5 * state
        assert not any(process.coordinator._handle.status.stats.deaths for process in hosts.up.values())
    assert not caplog.messages


@pytest.mark.long
async def test_seed_on_a_thin_link_waits_for_the_state_until_its_join_timeout(autojump_clock):
    async with data_centre(500, 400) as (hosts, _):
        connect(hosts, 0.08, 256)
        edge = await hosts.start("edge", seeds=(*CORE, "edge"), join_timeout=60)
        assert len(edge.get_members("g")) == 500


@pytest.mark.long
@pytest.mark.parametrize("hears_strangers", [False, True])
async def test_seed_starts_alone_if_its_peers_vanish_during_the_download(hears_strangers, autojump_clock):
    async def send_garbage():
        stranger = await hosts.network.bind(Address("192.0.2.9", 9))
        while True:
            stranger.send(b"not gossip", Address(hosts.network.address("edge"), 7946))
            await trio.sleep(0.5)

    async def lose_the_peers():
        await trio.sleep(2)
        hosts.network.egress.update(dict.fromkeys(CORE, Line(loss=1)))

    async with data_centre(400, 400) as (hosts, _), trio.open_nursery() as nursery:
        connect(hosts, 0.08, 256)
        nursery.start_soon(lose_the_peers)
        if hears_strangers:
            nursery.start_soon(send_garbage)
        edge = await hosts.start("edge", seeds=(*CORE, "edge"))
        assert bool(edge.stats()["refused"]) == hears_strangers
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_start_gets_past_two_near_seeds_whose_large_datagrams_are_lost(autojump_clock):
    async with data_centre(150, 400) as (hosts, _):
        hosts.network.egress.update(a=Line(mtu=500), b=Line(mtu=500), c=Line(latency=Constant(0.01)))
        edge = await hosts.start("edge", seeds=CORE)
        assert len(edge.get_members("g")) == 150


@pytest.mark.long
@pytest.mark.parametrize("lost_at", [0.55, 0.85])
async def test_busy_seed_does_not_postpone_the_retry_of_a_lost_request(lost_at, autojump_clock):
    """Each `AckRequest` for an unknown group causes a `Want`, which the seed answers with a short repair."""

    async def churn(seed):
        for number in count():
            await seed.join_group(group := f"{seed.member_id}-{number}", create=True, wait=False)
            await trio.sleep(0.03)
            await seed.leave_group(group, wait=False)
            await seed.delete_group(group, wait=False)
            await trio.sleep(0.07)

    async def lose_a_request():
        await trio.sleep(lost_at)
        hosts.network.egress["edge"] = Line(loss=1)
        await trio.sleep(0.1)
        connect(hosts, 0.3)

    async with data_centre(30, 100) as (hosts, seeds), trio.open_nursery() as nursery:
        connect(hosts, 0.3)
        for seed in seeds:
            nursery.start_soon(churn, seed)
        await trio.sleep(1)
        nursery.start_soon(lose_a_request)
        with trio.fail_after(5):
            edge = await hosts.start("edge", seeds=["a"])
        assert len(edge.get_members("g")) == 30
        nursery.cancel_scope.cancel()


@pytest.mark.long
@pytest.mark.parametrize("kbit", [48, 96])  # at the lower rate, not even the first ack arrives in time
async def test_error_says_that_the_link_is_too_slow(kbit, autojump_clock):
    async def start():
        with pytest.raises(
            gg.SeedsUnreachable,
            match=f"arriving at ({kbit // 8}|{kbit // 8 - 1}) kB/s, so the link .* too slow",
        ):
            async with gg.open_coordinator("edge", bind="0.0.0.0:7946", seeds=CORE):
                pass

    async with data_centre(400, 400) as (hosts, _):
        connect(hosts, 0.08, kbit)
        await hosts.network.run("edge", start)


@pytest.mark.long
async def test_new_process_joins_in_four_round_trips(autojump_clock):
    """One each for the cookie and the state, and two for the join to spread and converge."""
    old, new, round_trips = [f"old-{n}" for n in range(8)], [f"new-{n}" for n in range(7)], []
    async with open_coordinators(1, (*old, *new)) as hosts:
        hosts.network.line = Line(latency=Uniform(0.039, 0.041))
        for name in old + new:
            await trio.sleep(2 * (name in new))
            began = trio.current_time()
            await (await hosts.start(name, seeds=old[:1])).join_group("g", create=True)
            round_trips.append((trio.current_time() - began) / 0.08)
    assert median(round_trips[len(old) :]) < 4.2


@asynccontextmanager
async def congested(way, delay, seconds):
    """Yield the hosts and the times of the edge's leaves, after its datagrams were delayed for a while."""
    async with data_centre() as (hosts, seeds):
        leaves = []
        seeds[0].watch_leave_group("g", lambda event: leaves.append(trio.current_time()))
        await (await hosts.start("edge", seeds=CORE)).join_group("g", create=True)
        getattr(hosts.network, way)["edge"] = Line(latency=Constant(delay))
        await trio.sleep(seconds)
        del getattr(hosts.network, way)["edge"]
        yield hosts, leaves


@pytest.mark.long
@pytest.mark.parametrize(("way", "calm", "detection"), [("egress", 5, 7), ("ingress", 70, 3.5)])
async def test_congested_member_stays_and_its_loss_is_still_found(way, calm, detection, autojump_clock):
    async with congested(way, 2, 90) as (hosts, leaves):
        await trio.sleep(calm)
        assert (evictions := len(leaves)) <= 2
        hosts.network.crash(hosts.up.pop("edge").host, silent=True)
        await trio.sleep(detection)
        assert len(leaves) == evictions + 1


@asynccontextmanager
async def edge_and_its_leaves():
    async with data_centre() as (hosts, seeds):
        leaves = []
        seeds[0].watch_leave_group("g", leaves.append)
        connect(hosts, 0.08)
        await (await hosts.start("edge", seeds=CORE)).join_group("g", create=True)
        await trio.sleep(5)
        yield hosts, leaves


@pytest.mark.long
@pytest.mark.parametrize("fault", ["cut", "pause"])
async def test_short_outage_does_not_delay_the_detection_of_a_later_loss(fault, autojump_clock):
    async with edge_and_its_leaves() as (hosts, leaves):
        if fault == "cut":
            hosts.network.partition({"edge"})
        else:
            hosts.network.pause("edge")
        await trio.sleep(3.5)
        hosts.network.heal()
        hosts.network.resume("edge")
        await trio.sleep(10)
        before = len(leaves)
        hosts.kill("edge", silent=True)
        await trio.sleep(4)  # with a slow peer, the suspicion alone would last for that long
        assert len(leaves) == before + 1


@pytest.mark.long
async def test_delay_that_grows_gradually_evicts_nobody(autojump_clock):
    async with edge_and_its_leaves() as (hosts, leaves):
        for step in range(20):
            hosts.network.egress["edge"] = Line(latency=Constant(min(2.0, 0.4 + step / 4)))
            await trio.sleep(0.5)
        assert leaves == []


@pytest.mark.long
async def test_node_that_keeps_flapping_is_named(autojump_clock, caplog):
    async with congested("egress", 6, 60) as (hosts, _):
        warnings = [record for record in caplog.records if "keeps leaving" in record.message]
        assert sorted((one.coordinator, one.node) for one in warnings) == [
            (name, "edge") for name in hosts.up
        ]
        handle = hosts.up["a"].coordinator._handle
        (finding,) = (
            one
            for one in diagnose_running(running(flapping=list(handle.status.flapping)))
            if one.level != "ok"
        )
        assert "'edge'" in finding.text
        assert "silent_timeout" in finding.text
        await trio.sleep(MAX_GAP + 20)
        assert not handle.status.flapping


async def create_groups(seed, interval):
    for number in count():
        await seed.join_group(f"room-{number}", create=True, wait=False)
        await trio.sleep(interval)


@pytest.mark.long
@pytest.mark.parametrize(("mtu", "interval"), [(1000, 0.5), (1000, 60), (1200, 0.2), (1260, 0.2)])
async def test_start_at_a_small_mtu_is_whole_or_names_the_cause(mtu, interval, autojump_clock):
    async def start():
        try:
            async with gg.open_coordinator("edge", bind="0.0.0.0:0", seeds=["a"], join_timeout=2) as edge:
                assert len(edge.get_members("g")) == 30
        except gg.SeedsUnreachable as error:
            return str(error)

    async with data_centre(30, 100) as (hosts, seeds), trio.open_nursery() as nursery:
        nursery.start_soon(create_groups, seeds[0], interval)
        hosts.network.ingress["edge"] = Line(latency=Constant(0.01), mtu=mtu)
        failure = await hosts.network.run("edge", start)
        assert not failure or (mtu < 1260 and "raise the path MTU" in failure)
        nursery.cancel_scope.cancel()
