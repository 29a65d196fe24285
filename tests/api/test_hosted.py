"""Hosted members together with faults, leases, requests and jobs, in virtual time."""

import asyncio
import os
import time
from contextlib import suppress
from functools import partial

import pytest
import trio

import gossipgroups as gg
from gossipgroups.protocol.groups.rules import Join
from gossipgroups.protocol.wire.messages import MAX_MESSAGE
from gossipgroups.runtime.calls import Operation, Query
from gossipgroups.testing import Constant, Line, Schedule
from tests.api.hosting import cluster, host_many
from tests.tiers import defer


@pytest.mark.long
async def test_block_that_is_cancelled_during_its_join_leaves_no_member(autojump_clock):
    async with cluster("ab") as (_, _, a, b):
        for step in range(8):
            with trio.move_on_after(step / 1000):
                async with a.membership("g", member_id=f"m{step}"):
                    await trio.sleep_forever()
        await a.settle()
        assert b.get_members("g") == set()


async def test_restarted_block_is_a_leave_and_a_join(autojump_clock):
    async with cluster("abc") as (_, _, a, *peers):
        logs = {coordinator: [] for coordinator in (a, *peers)}
        for coordinator, log in logs.items():
            coordinator.watch_join_group("g", lambda event, log=log: log.append(event.capabilities))
            coordinator.watch_leave_group("g", lambda event, log=log: log.append(event.reason))
        for url in ("old", "new", "new"):
            async with a.membership("g", url, member_id="x"):
                await trio.sleep(1)
                with pytest.raises(gg.MemberAlreadyJoined):
                    await a.membership("g", member_id="x").__aenter__()
        await trio.sleep(1)
        assert list(logs.values()) == [["old", "left", "new", "left", "new", "left"]] * 3


@pytest.mark.parametrize("backend", ["asyncio", "threads"])
def test_restarted_block_is_a_leave_and_a_join_without_trio(backend):
    def watched(host):
        coordinator = gg.get_coordinator("gossip://", host)
        coordinator.watch_join_group("g", lambda event: logs[host].append(event.capabilities))
        coordinator.watch_leave_group("g", lambda event: logs[host].append(event.reason))
        return coordinator

    async def in_asyncio(host):
        async with watched(host) as coordinator:
            for url in urls[host]:
                async with coordinator.membership("g", url, member_id="x"):
                    await asyncio.sleep(3)
            await coordinator.wait_stopped()

    def in_threads(host):
        with watched(host) as coordinator:
            for url in urls[host]:
                with coordinator.membership("g", url, member_id="x"):
                    time.sleep(3)
            time.sleep(1000)

    logs, urls = {"a": [], "b": []}, {"a": ["old", "new"], "b": []}
    Schedule(("a", "b")).play(in_asyncio if backend == "asyncio" else in_threads, backend=backend, within=5)
    assert logs["a"] == logs["b"] == ["old", "left", "new", "left"]


async def test_request_that_crosses_the_exit_of_a_block_is_gone(autojump_clock):
    async with cluster("abc") as (network, nursery, a, b, c):
        await c.join_group("other", create=True, member_id="contested")
        async with a.membership("g", member_id="x", handlers={"t": lambda sender, value: 1}):
            await b.settle()
            network.crash("c", silent=True)
            nursery.start_soon(partial(a.join_group, "other", member_id="contested"))  # delays the leave
            await trio.sleep(0.01)
        assert (await b.ask("g", "t", to="x")).failed == {"x": "gone"}
        nursery.cancel_scope.cancel()


async def test_request_that_crosses_the_removal_of_a_member_is_gone(autojump_clock):
    async with cluster("ab") as (network, _, a, b):
        await a.create_group("g")
        async with a.membership("g", member_id="x", handlers={"t": lambda sender, value: 1}):
            await b.settle()
            network.line = Line(latency=Constant(0.01))
            await a.leave_group("g", "x", wait=False)
            assert (await b.ask("g", "t", to="x")).failed == {"x": "gone"}


async def test_member_that_a_renewal_restores_keeps_its_handlers(autojump_clock):
    async with cluster("ab", lease=3) as (_, nursery, a, b):
        await a.create_group("g")
        async with a.membership("g", handlers={"t": lambda sender, value: 1}) as block:
            nursery.start_soon(gg.run_in_one, a, "g", trio.sleep_forever)
            assert await block.wait_gone() == "expired"
            a.renew_lease()
            await trio.sleep(1)
            assert (await b.ask("g", "t")).values == {"a": 1}


async def test_restart_of_a_restored_block_is_a_leave_and_a_join(autojump_clock):
    async with cluster("ab", lease=3) as (_, nursery, a, b):
        await a.create_group("g")
        async with a.membership("g", "old") as block:
            nursery.start_soon(gg.run_in_one, a, "g", trio.sleep_forever)
            await block.wait_gone()
            a.renew_lease()
            await trio.sleep(1)
            b.watch_group("g", (events := []).append)
            await trio.sleep(1)
        a.renew_lease()
        async with a.membership("g", "new"):
            await trio.sleep(1)
            assert list(map(type, events)) == [gg.MemberJoinedGroup, gg.MemberLeftGroup, gg.MemberJoinedGroup]


async def test_handlers_of_a_block_end_with_its_member_and_replace_no_other(autojump_clock):
    async with cluster("ab") as (_, _, a, b):
        a.answer("g", "t", lambda sender, value: "permanent", member_id="x")
        async with a.membership("g", member_id="x", handlers={"t": lambda sender, value: "block"}) as block:
            await b.settle()
            assert (await b.ask("g", "t")).values == {"x": "block"}
            await b.leave_group("g", "x")
            await block.wait_gone()
            await a.join_group("g", member_id="x")
            await b.settle()
            assert (await b.ask("g", "t")).values == {"x": "permanent"}
        assert (await b.ask("g", "t")).values == {"x": "permanent"}


async def test_loser_of_an_id_learns_that_it_was_replaced(autojump_clock, caplog):
    async with cluster("ab") as (network, _, a, b):
        network.partition({"a"})
        await trio.sleep(10)
        async with a.membership("g", "a", member_id="x") as one, b.membership("g", "b", member_id="x") as two:
            await host_many(a, 30)
            await host_many(b, 30)
            network.heal()
            await trio.sleep(40)
            expected = (
                (None, "replaced") if a.get_member_capabilities("g", "x") == "a" else ("replaced", None)
            )
            assert (one.reason, two.reason) == expected
    assert 1 <= caplog.text.count("is no longer a member") <= 4


async def test_members_return_with_their_node_unless_they_left_meanwhile(autojump_clock):
    async with cluster("abc") as (network, _, a, b, _), a.membership("g", member_id="stays") as stays:
        async with a.membership("g", member_id="leaves"):
            network.partition({"a"})
            await trio.sleep(10)
            assert b.get_members("g") == set()
        network.heal()
        await trio.sleep(30)
        assert (b.get_members("g"), stays.reason) == ({"stays"}, None)


@pytest.mark.parametrize("renews_in_block", [True, False])
async def test_lease_ends_all_members_and_restores_those_whose_blocks_last(autojump_clock, renews_in_block):
    async with cluster("a", lease=3) as (_, nursery, a):
        async with a.membership("g") as own, a.membership("g", member_id="x") as hosted:
            nursery.start_soon(gg.run_in_one, a, "g", trio.sleep_forever)
            assert (await hosted.wait_gone(), own.reason, a.get_members("g")) == ("expired", "expired", set())
            if renews_in_block:
                async with a.membership("g", member_id="y"):
                    a.renew_lease()
                    await a.settle()
                    assert a.get_members("g") == {"a", "x", "y"}
        a.renew_lease()
        await a.settle()
        assert a.get_members("g") == set()


async def test_joins_of_hosted_members_do_not_renew_the_lease(autojump_clock):
    async with cluster("a", lease=3) as (_, nursery, a):
        await a.join_group("g", create=True)
        nursery.start_soon(gg.run_in_one, a, "g", trio.sleep_forever)
        for _ in range(5):
            async with a.membership("g", member_id="x"):
                await trio.sleep(1)
        async with a.membership("g", member_id="x") as late:
            assert a.get_members("g") == {"x"}
            assert await late.wait_gone() == "expired"
        a.renew_lease()
        await a.settle()
        assert a.get_members("g") == {"a"}


async def test_join_after_an_expiry_is_independent_of_the_expired_one(autojump_clock):
    async with cluster("a", lease=3) as (_, nursery, a):
        await a.join_group("g", create=True)
        nursery.start_soon(gg.run_in_one, a, "g", trio.sleep_forever)
        await trio.sleep(4)
        async with a.membership("g") as membership:
            assert await membership.wait_gone() == "expired"
            await a.join_group("g")
        await a.settle()
        assert a.get_members("g") == {"a"}


async def test_largest_request_reaches_a_hosted_member_under_encryption(autojump_clock):
    async with cluster("ab", keys=gg.KeyRing([gg.Key.generate(os.urandom)])) as (_, _, a, b):
        member, size = "m" * 255, MAX_MESSAGE - len("gt") - 3
        await a.join_group("g", create=True, member_id=member)
        a.answer("g", "t", lambda sender, value: len(value), member_id=member)
        assert (await b.ask("g", "t", bytes(size))).values == {member: size}


async def test_member_that_hangs_does_not_block_requests_to_its_neighbour(autojump_clock):
    async with cluster("ab") as (_, nursery, a, b):
        await host_many(a, 2)
        a.answer("g", "t", lambda sender, value: trio.Event().wait(), member_id="m0")
        a.answer("g", "t", lambda sender, value: "well", member_id="m1")
        for _ in range(80):
            nursery.start_soon(partial(b.ask, "g", "t", to="m0", timeout=30))
        await trio.sleep(2)
        assert (await b.ask("g", "t", to="m1", timeout=1)).values == {"m1": "well"}


@pytest.mark.parametrize(
    ("silent", "seconds"), [(False, 2), (True, 27)], ids=["crashed process", "lost machine"]
)
async def test_hosted_members_neither_own_jobs_nor_delay_a_takeover(autojump_clock, silent, seconds):
    async def serve(name, shard):
        owners[shard] = name
        await trio.sleep_forever()

    async def call(coordinator):
        with suppress(gg.CoordinatorClosed):
            await coordinator.join_group("g")
            await gg.run_shards(coordinator, "g", 6, partial(serve, coordinator.member_id))

    owners = {}
    async with cluster("abc") as (network, nursery, *coordinators):
        await host_many(coordinators[-1], 50)
        for coordinator in coordinators:
            nursery.start_soon(call, coordinator)
        await trio.sleep(10)
        assert sorted(owners.values()) == list("aabbcc")
        network.crash("c", silent=silent)
        await trio.sleep(seconds)
        assert sorted(owners.values()) == list("aaabbb")


@pytest.mark.long
@pytest.mark.parametrize("delay", defer([0.0, 0.1], to="extended", keep=[0.0]))
async def test_thousands_of_joins_hardly_delay_a_takeover(autojump_clock, delay):
    async def takeover(joins):
        async def job(name):
            owners.append((name, trio.current_time()))
            await trio.sleep_forever()

        async def call(coordinator):
            with suppress(gg.CoordinatorClosed):
                await coordinator.join_group("jobs", create=True)
                await gg.run_in_one(coordinator, "jobs", partial(job, coordinator.member_id))

        owners = []
        async with cluster("abc") as (network, nursery, *coordinators):
            for coordinator in coordinators:
                nursery.start_soon(call, coordinator)
            await trio.sleep(10)
            for coordinator in coordinators:
                if coordinator.member_id != owners[0][0]:
                    nursery.start_soon(host_many, coordinator, joins, coordinator.member_id)
            await trio.sleep(delay)
            network.crash(owners[0][0])
            crashed_at = trio.current_time()
            await trio.sleep(5)
        return owners[1][1] - crashed_at

    assert await takeover(2500) <= await takeover(0) + 0.2


@pytest.mark.long
async def test_leaves_of_a_lost_node_reach_every_kind_of_reader(autojump_clock, caplog):
    async def append_later(log, event):
        await trio.sleep(0.01)
        log.append(event)

    count, changes, joins, leaves = 5000, [], [], []
    async with cluster("abc") as (network, _, a, b, _):
        b.watch_group("g", partial(append_later, changes))
        b.watch_join_group("g", partial(append_later, joins))
        b.watch_leave_group("g", lambda event: leaves.append(len(joins)))
        await host_many(a, count)
        await b.settle()
        views = b.views("g")
        assert len((await anext(views)).members) == count
        async with b.events("g") as events:
            network.crash("a", silent=True)
            await trio.sleep(120)
            assert {(await anext(events)).reason for _ in range(count)} == {"failed"}
        assert gg.NodeFailed in map(type, b._handle.status.history[1]), "the live page shows the cause"
        assert len((await anext(views)).left) == len(leaves) == count
        assert all(joined > number for number, joined in enumerate(leaves)), "no leave overtakes its join"
        assert [type(event) for event in changes] == [gg.MemberJoinedGroup] * count + [
            gg.MemberLeftGroup
        ] * count
    assert [record.why for record in caplog.records if "callback" in record.message] == ["is still held back"]


async def test_joins_that_keep_probing_other_nodes_hold_up_no_read(autojump_clock):
    async def try_to_join(member):
        with pytest.raises(gg.MemberAlreadyJoined):
            await standby.join_group("g", member_id=member)
        refused.append(member)

    async with cluster("abcd") as (network, nursery, standby, *holders):
        for holder in holders:
            await holder.join_group("g", create=True)
        network.line, refused, reads = Line(latency=Constant(0.04)), [], []
        for number in range(100):  # the queue of operations is never empty
            nursery.start_soon(try_to_join, "bcd"[number % 3])
            await trio.sleep(0.01)
            reads.append(standby._handle.send(Query(lambda snapshot: None)).result)
            assert all(read.done() for read in reads[:-10])
        await trio.sleep(0.1)
        assert len(refused) == 100


async def test_read_behind_a_waiting_join_sees_no_later_operation(autojump_clock):
    async with cluster("ab") as (_, _, a, b):
        await b.join_group("g", create=True)
        send, reads = a._handle.send, []
        send(Operation(Join("g", "b", b"\xc0")))  # it waits for a probe
        for member in "xyz":
            reads.append(send(Query(lambda snapshot: "".join(sorted(snapshot.view("g"))))).result)
            last = send(Operation(Join("g", member, b"\xc0")))
        assert await last.wait()
        assert [read.result(0) for read in reads] == ["b", "bx", "bxy"]
