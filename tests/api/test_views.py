"""`views` with paused members, at any timing and after a fork, and the owners of keys."""

import gc
import uuid
import weakref
from contextlib import AsyncExitStack

import pytest
import trio
from hypothesis import given, settings
from hypothesis import strategies as st
from trio.testing import MockClock

import gossipgroups as gg
from gossipgroups.ownership import Owners
from gossipgroups.testing import SimulatedNetwork
from tests.support.waiting import LIMIT

HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]


def open_on(index, name=None, **options):
    bind = f"{HOSTS[index]}:7946"
    return gg.open_coordinator(name or "abc"[index], bind=bind, seeds=HOSTS[:1], **options)


@pytest.fixture
async def network():
    with SimulatedNetwork(1) as network:
        yield network


async def assert_nothing_follows(views):
    with trio.move_on_after(30):
        pytest.fail(f"unexpected {await anext(views)}")


async def test_unconverged_view_is_repeated_once_it_converges(network, autojump_clock):
    config = gg.Config.lan().but(convergence_deadline=0.2)
    async with open_on(0, config=config) as a, open_on(1):
        views = a.views("g")
        await anext(views)
        network.pause(HOSTS[1])
        assert not await a.join_group("g", create=True)
        late = await anext(views)
        assert (late.members, late.converged) == ({"a"}, False)
        assert not (await anext(a.views("g"))).converged
        network.resume(HOSTS[1])
        view = await anext(views)
        assert (view.members, view.joined, view.converged) == ({"a"}, set(), True)


async def test_addresses_follow_a_member_to_another_node_and_a_node_to_another_address(
    network, autojump_clock
):
    async def member(stop):
        async with gg.open_coordinator("b", bind="0.0.0.0:7946", seeds=HOSTS[:1]) as b:
            await b.join_group("g", create=True)
            await stop.wait()

    async with open_on(0) as a, trio.open_nursery() as nursery:
        nursery.start_soon(network.run, HOSTS[1], member, stop := trio.Event())
        views = a.views("g", min_members=1)
        first = await anext(views)
        await trio.sleep(5)
        network.move(HOSTS[1], "10.0.0.9")
        while (view := await anext(views)).addresses == first.addresses:
            pass
        assert (view.addresses, view.joined, view.left) == ({"b": ("10.0.0.9", 7946)}, set(), set())
        stop.set()
        assert not (await anext(views)).addresses
        await a.join_group("g", member_id="b")
        assert (await anext(views)).addresses == {"b": a.node.address}
        assert first.addresses == {"b": (HOSTS[1], 7946)}


async def test_abandoned_stream_is_released(network, autojump_clock):
    async with open_on(0) as a:
        views = a.views("g")
        await anext(views)
        feed = weakref.ref(views._following.result()[1])
        del views
        gc.collect()
        assert feed() is None


@pytest.mark.long
@settings(max_examples=25)
@given(
    steps=st.lists(st.tuples(st.integers(0, 2), st.sampled_from([0, 0.0005, 0.003, 0.1])), max_size=12),
    opened_at=st.integers(0, 11),
    reading_time=st.sampled_from([0, 0.002, 0.5]),
)
def test_differences_add_up_to_the_group_whenever_the_stream_opens(steps, opened_at, reading_time):
    members = set()

    async def read(views):
        async for view in views:
            assert view.left <= members
            members.difference_update(view.left)
            assert not view.joined & members
            members.update(view.joined)
            assert members == view.members
            await trio.sleep(reading_time)

    async def main():
        with SimulatedNetwork(1):
            async with AsyncExitStack() as stack:
                coordinators = [await stack.enter_async_context(open_on(index)) for index in range(3)]
                nursery = await stack.enter_async_context(trio.open_nursery())
                joined = set()
                for number, (index, pause) in enumerate([*steps, (0, 2)]):
                    if number == min(opened_at, len(steps)):
                        nursery.start_soon(read, coordinators[0].views("g"))
                    coordinator = coordinators[index]
                    if coordinator.member_id in joined:
                        await coordinator.leave_group("g", wait=False)
                    else:
                        await coordinator.join_group("g", create=True, wait=False)
                    joined ^= {coordinator.member_id}
                    await trio.sleep(pause)
                assert members == joined
                nursery.cancel_scope.cancel()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_views_fail_instead_of_hanging_in_a_forked_child(monkeypatch):
    with gg.get_coordinator(f"gossip:///{uuid.uuid4().hex}", "a") as coordinator:
        views = coordinator.views("g")
        views.get(LIMIT)
        with monkeypatch.context() as patch:
            patch.setattr(coordinator._handle, "_process", -1)
            with pytest.raises(gg.CoordinatorClosed, match="fork"):
                views.get(0)


@given(st.sets(st.text(min_size=1, max_size=8), max_size=20), st.text() | st.binary() | st.integers())
def test_view_owner_equals_owner(members, key):
    assert Owners(members).of(key) == gg.owner(members, key)


@given(st.integers() | st.uuids())
def test_numbers_and_uuids_have_the_owner_of_their_text(key: int | uuid.UUID):
    members = [f"member {number}" for number in range(50)]
    assert gg.owner(members, key) == gg.owner(members, str(key))


async def test_busy_member_is_shown_in_views_nodes_and_stats(network, autojump_clock, caplog):
    caplog.set_level("INFO", "gossipgroups")
    async with open_on(0) as a, open_on(1) as b:
        await a.join_group("g", create=True)
        await b.join_group("g")
        await a.settle()  # `b` may be the first to know that its join has converged
        views = a.views("g")
        assert (await anext(views)).busy == set()

        network.pause(HOSTS[1], busy=True)
        view = await anext(views)
        assert (view.members, view.busy, view.left, view.converged) == ({"a", "b"}, {"b"}, set(), True)
        assert (await anext(a.views("g"))).busy == {"b"}
        assert [(node.name, node.busy) for node in a.nodes()] == [("a", False), ("b", True)]
        assert a.stats()["busy_nodes"] == 1
        await assert_nothing_follows(views)

        network.resume(HOSTS[1])
        view = await anext(views)
        assert (view.members, view.busy, view.joined) == ({"a", "b"}, set(), set())
        [busy] = [record for record in caplog.records if "is busy" in record.getMessage()]
        assert (busy.coordinator, busy.node, busy.seconds) == ("a", "b", 60)
        [stall] = [record for record in caplog.records if "stalled" in record.getMessage()]
        assert stall.coordinator == "b"
        assert 29 < stall.seconds == b.stats()["stalled_seconds"] < 33
