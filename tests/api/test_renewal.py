"""A renewal restores what an expired lease ended, whatever happened in between. In virtual time."""

from contextlib import suppress

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock

import gossipgroups as gg
from tests.api.hosting import cluster, host_many

LEASE = 20
own_and_hosted = pytest.mark.parametrize("member", ["a", "hosted"])


async def expire():
    await trio.sleep(LEASE + 1)


async def renew(coordinator):
    coordinator.renew_lease()
    await trio.sleep(2)


def members(coordinator):
    return coordinator.get_members_with_capabilities("g")


@own_and_hosted
async def test_member_leaves_and_returns_with_each_expiry(autojump_clock, member):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        b.watch_group("g", (events := []).append)
        await a.join_group("g", "joined", create=True, member_id=member)
        for _ in range(2):
            await expire()
            assert members(b) == {}
            await renew(a)
            assert members(b) == {member: "joined"}
        assert list(map(type, events)) == [gg.MemberJoinedGroup, gg.MemberLeftGroup] * 2 + [
            gg.MemberJoinedGroup
        ]


@pytest.mark.long
async def test_many_hosted_members_return(autojump_clock):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        await host_many(a, 600)
        await expire()
        assert members(b) == {}
        await renew(a)
        assert len(members(b)) == 600


@own_and_hosted
async def test_restored_block_keeps_its_handlers_until_its_end(autojump_clock, member):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        async with a.membership("g", member_id=member, handlers={"t": lambda sender, value: 1}):
            await expire()
            await renew(a)
            assert (await b.ask("g", "t")).values == {member: 1}
        await a.settle()
        assert members(b) == {}


@own_and_hosted
async def test_update_during_the_expiry_is_only_stored(autojump_clock, member):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        await a.join_group("g", "old", create=True, member_id=member)
        await expire()
        assert await a.update_capabilities("g", "new", member_id=member) is False
        assert members(b) == {}
        await renew(a)
        assert members(b) == {member: "new"}


async def test_deleted_group_is_created_again_for_the_members_that_remain(autojump_clock):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        await host_many(a, 2)
        await expire()
        await b.delete_group("g")
        await a.update_capabilities("g", "new", member_id="m0")
        await a.leave_group("g", "m1")
        await renew(a)
        assert members(b) == {"m0": "new"}


async def test_ids_that_were_taken_stay_with_their_holder(autojump_clock, caplog):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        await host_many(a, 11)
        await expire()
        await renew(b)
        await host_many(b, 10)
        for _ in range(2):
            await renew(a)
        holders = [b.get_member_info("g", f"m{number}").node_name for number in range(11)]
        assert holders == ["b"] * 10 + ["a"]
        with pytest.raises(gg.MemberAlreadyJoined):
            await a.join_group("g", member_id="m0")
    assert caplog.text.count("cannot rejoin group 'g'") == 4  # the first, second, fourth and eighth


async def test_only_an_explicit_removal_ends_the_new_holder_of_an_id(autojump_clock):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        await a.join_group("g", create=True, member_id="m0")
        async with a.membership("g", member_id="m1"):
            await expire()
            await host_many(b, 2)
        await a.leave_group("g", "m0")
        await renew(a)
        assert set(members(b)) == {"m1"}


@own_and_hosted
@pytest.mark.parametrize("renews_first", [False, True])
async def test_program_that_joins_on_each_leave_joins_once(autojump_clock, caplog, member, renews_first):
    async def rejoin(event):
        leaves.append(event)
        await is_running.wait()
        await a.join_group("g", "again", member_id=member)

    leaves, is_running = [], trio.Event()
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        a.watch_leave_group("g", rejoin)
        b.watch_leave_group("g", (seen_by_peer := []).append)
        async with a.membership("g", member_id=member):
            await expire()
            if renews_first:
                await renew(a)
            is_running.set()
            await trio.sleep(1)
            await renew(a)
        await a.settle()
        assert members(b) == {member: "again"}  # that join does not belong to the block
        assert (len(leaves), len(seen_by_peer)) == (1, 1)
        with pytest.raises(gg.MemberAlreadyJoined):
            await a.join_group("g", member_id=member)
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


async def test_join_that_renews_shows_only_its_own_capabilities(autojump_clock):
    async with cluster("a", lease=LEASE) as (_, _, a):
        await a.join_group("g", "old", create=True)
        await expire()
        a.watch_group("g", (events := []).append)
        await a.join_group("g", "new")
        await trio.sleep(1)
        assert [event.capabilities for event in events] == ["new"]


async def test_join_takes_the_place_of_a_restoration_that_is_still_queued(autojump_clock):
    async with cluster("ab", lease=LEASE) as (network, nursery, a, b):
        await a.join_group("g", "won", create=True, member_id="contested")
        await a.join_group("g", "old", member_id="x")
        await expire()
        await b.join_group("g", member_id="contested")
        network.crash("b", silent=True)
        a.watch_leave_group("g", (leaves := []).append)
        a.renew_lease()  # the probe of "b" holds up both restorations
        async with a.membership("g", "new", member_id="x"):
            assert members(a) == {"contested": "won", "x": "new"}
            await trio.sleep(5)
            assert "x" not in [event.member_id for event in leaves]
        await a.settle()
        assert members(a) == {"contested": "won"}
        nursery.cancel_scope.cancel()


async def test_block_that_begins_while_the_expiry_is_still_queued_owns_its_member(autojump_clock):
    async with cluster("ab", lease=LEASE) as (network, nursery, a, b):
        await a.join_group("g", "old", create=True, member_id="x")
        a.renew_lease()
        await trio.sleep(LEASE / 2)
        await b.join_group("g")
        await trio.sleep(LEASE / 2 - 0.1)
        network.crash("b", silent=True)
        nursery.start_soon(lambda: a.join_group("g", member_id="b"))  # its probe holds up the expiry
        await trio.sleep(0.15)
        a.renew_lease()
        assert "x" in members(a)
        async with a.membership("g", "new", member_id="x") as block:
            assert (members(a)["x"], block.reason) == ("new", None)
        await a.settle()
        assert "x" not in members(a)
        nursery.cancel_scope.cancel()


async def test_join_in_place_of_a_restored_one_does_not_restart_a_job(autojump_clock):
    async def job():
        starts.append(trio.current_time())
        await trio.sleep_forever()

    starts = []
    async with cluster("a", lease=LEASE) as (_, nursery, a):
        await a.join_group("g", create=True)
        nursery.start_soon(gg.run_in_one, a, "g", job)
        await expire()
        await renew(a)
        await trio.sleep(10)
        assert len(starts) == 2
        await a.join_group("g")
        await trio.sleep(10)
        assert len(starts) == 2
        nursery.cancel_scope.cancel()


@own_and_hosted
@pytest.mark.parametrize("renews_first", [False, True])
async def test_program_that_enters_a_new_block_after_an_expiry(autojump_clock, member, renews_first):
    async with cluster("ab", lease=LEASE) as (_, _, a, b):
        async with a.membership("g", "old", member_id=member) as block:
            assert await block.wait_gone() == "expired"
            if renews_first:
                await renew(a)
        async with a.membership("g", "new", member_id=member) as block:
            await renew(a)
            assert (members(b), block.reason) == ({member: "new"}, None)
        await a.settle()
        assert members(b) == {}


async def test_operations_that_are_queued_at_the_expiry_count(autojump_clock):
    async def attempt(call, *arguments, **options):
        with suppress(gg.GossipError):
            await call(*arguments, **options)

    async with cluster("ab", lease=LEASE) as (network, nursery, a, b):
        await renew(b)
        await a.join_group("g", "old", create=True)
        await a.join_group("g", member_id="leaves")
        await trio.sleep(1)
        await b.join_group("g", member_id="contested")
        a.renew_lease()
        await trio.sleep(LEASE / 2)
        b.renew_lease()
        await trio.sleep(LEASE / 2 - 0.05)
        network.crash("b", silent=True)
        for call in (
            lambda: a.join_group("g", "won", member_id="contested"),  # its probe holds up the others
            lambda: a.update_capabilities("g", "new"),
            lambda: a.leave_group("g", "leaves"),
            lambda: a.join_group("missing", member_id="refused"),
        ):
            nursery.start_soon(attempt, call)
            await trio.sleep(0.001)
        assert members(a)["a"] == "old"
        await trio.sleep(10)
        assert members(a) == {}
        await renew(a)
        assert (members(a), a.get_groups()) == ({"a": "new", "contested": "won"}, {"g"})
        nursery.cancel_scope.cancel()


steps = st.tuples(
    st.sampled_from(["join", "update", "leave", "expire", "renew"]), st.sampled_from(["a", "x", "y"])
)


@pytest.mark.long
@given(st.lists(steps, max_size=12))
def test_after_a_renewal_the_group_is_as_if_the_lease_had_never_expired(steps):
    async def play():
        expected = {}
        async with cluster("a", lease=LEASE) as (_, _, a):
            await a.create_group("g")
            for number, (step, member) in enumerate(steps):
                if step == "expire":
                    await expire()
                elif step == "renew":
                    a.renew_lease()
                elif step == "join":
                    with suppress(*([gg.MemberAlreadyJoined] if member in expected else [])):
                        await a.join_group("g", number, member_id=member)
                        expected[member] = number
                elif member not in expected:
                    with pytest.raises(gg.MemberNotJoined):
                        await a.update_capabilities("g", number, member_id=member)
                elif step == "update":
                    await a.update_capabilities("g", number, member_id=member)
                    expected[member] = number
                else:
                    await a.leave_group("g", member)
                    del expected[member]
            await renew(a)
            assert members(a) == expected

    trio.run(play, clock=MockClock(autojump_threshold=0))
