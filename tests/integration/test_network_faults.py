"""Coordinators under loss, delay, duplication, partitions and crashes, in virtual time.

Set `GOSSIPGROUPS_SEED` to vary the simulation.
"""

import logging
from typing import Any

import pytest
import trio
import trio.testing
from trio.testing import MockClock, wait_all_tasks_blocked

import gossipgroups as gg
from gossipgroups import Coordinator, Status, open_coordinator
from gossipgroups.runtime.application_lease import Lease
from gossipgroups.testing import Line
from gossipgroups.testing.latency import Constant, Uniform
from tests.integration.simulated_cluster import LAN, LINK, Cluster, member_events, statuses, view_of, wait_for
from tests.support.waiting import address_of

UDP_ONLY = LAN.but(connections=0)
"""With TCP, a node cut off just after joining suspects its only peer and finishes leaving early."""


async def test_changes_converge_through_loss_delay_and_duplicates(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    cluster.network.line = Line(latency=Uniform(0.001, 0.05), loss=0.2, duplication=0.1)
    coordinators = await cluster.start_all(5, join_timeout=60.0)
    await coordinators[0].create_group("workers")
    await wait_for(lambda: all(node.get_groups() for node in coordinators), "the group")
    async with trio.open_nursery() as nursery:
        for node in coordinators:
            nursery.start_soon(node.join_group, "workers")
    await cluster.converge("all joined")
    assert coordinators[3].get_members("workers") == {f"host-{number}" for number in range(1, 6)}
    async with trio.open_nursery() as nursery:
        for node in coordinators[1:4]:
            nursery.start_soon(node.leave_group, "workers")
            nursery.start_soon(node.create_group, f"of {node.member_id}")
    await cluster.converge("three left")
    assert coordinators[4].get_members("workers") == {"host-1", "host-5"}
    assert len(coordinators[0].get_groups()) == 4


async def test_partition_converges_on_each_side_and_heals(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a, b, c, d, e = coordinators = await cluster.start_all(5)
    await a.create_group("workers")
    for node in coordinators:
        await node.join_group("workers")
    await cluster.converge("all joined")
    cluster.cut((1, 2, 3), (4, 5))
    await wait_for(lambda: a.get_members("workers") == {"host-1", "host-2", "host-3"}, "one side")
    await wait_for(lambda: e.get_members("workers") == {"host-4", "host-5"}, "the other side")
    assert await a.join_group("of three", create=True), "each side converges separately"
    assert await d.join_group("of two", create=True)
    assert await e.join_group("of two")
    await trio.sleep(40.0)
    assert b.get_groups() == {"workers", "of three"}
    assert e.get_groups() == {"workers", "of two"}
    cluster.network.heal()
    await cluster.converge("the union")
    assert c.get_members("workers") == {f"host-{number}" for number in range(1, 6)}
    assert c.get_members("of two") == {"host-4", "host-5"}
    assert d.get_members("of three") == {"host-1"}
    for member in ("host-4", "host-5"):
        assert member_events(cluster.recorders[a], member)[-2:] == [
            gg.MemberLeftGroup("workers", True, member, "failed"),
            gg.MemberJoinedGroup("workers", True, member),
        ]
    assert await e.leave_group("workers"), "changes converge after the heal"
    assert "host-5" not in a.get_members("workers")


async def test_cluster_recovers_from_total_partition(cluster: Cluster, autojump_clock: MockClock) -> None:
    coordinators = await cluster.start_all(4)
    for node in coordinators:
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    for number in range(1, 5):
        cluster.cut({number}, {1, 2, 3, 4} - {number})
    await wait_for(lambda: all(len(node.get_members("workers")) == 1 for node in coordinators), "each alone")
    await trio.sleep(60.0)
    cluster.network.heal()
    await cluster.converge("partition healed")
    assert len(coordinators[0].get_members("workers")) == 4
    assert set(statuses(coordinators[2]).values()) == {Status.ALIVE}


async def test_initially_unreachable_seeds_are_discovered_later(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    cluster.cut((1,), (2,))
    a = await cluster.start(1, 1, 2)  # each is one of its own seeds, so it starts alone
    b = await cluster.start(2, 1, 2)
    await a.join_group("workers", create=True)
    await b.join_group("workers", create=True)
    await trio.sleep(100.0)
    assert (len(a.nodes()), len(b.nodes())) == (1, 1)
    cluster.network.heal()
    await cluster.converge("one cluster")
    assert a.get_members("workers") == {"host-1", "host-2"}


async def test_startup_times_out_without_seed_reply(cluster: Cluster, autojump_clock: MockClock) -> None:
    started = trio.current_time()
    with pytest.raises(gg.SeedsUnreachable):
        await cluster.start(1, 8, 9, join_timeout=7.5)
    assert trio.current_time() - started == pytest.approx(7.5, abs=0.1)


async def test_start_alone_joins_seeds_later(
    cluster: Cluster, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    started = trio.current_time()
    a = await cluster.start(1, 2, join_timeout=7.5, start_alone=True)
    assert trio.current_time() - started == pytest.approx(7.5, abs=0.1)
    assert "is starting alone: no reply from seeds 10.0.0.2:7946" in caplog.text
    await a.join_group("workers", create=True)
    b = await cluster.start(2, 1, start_alone=True)
    await b.join_group("workers", create=True)
    await cluster.converge("one cluster")
    assert a.get_members("workers") == {"host-1", "host-2"}


async def test_crash_emits_leave_events(cluster: Cluster, autojump_clock: MockClock) -> None:
    a, b, c, d = coordinators = await cluster.start_all(4)
    for node in coordinators:
        await node.join_group("workers", create=True)
        await node.join_group("others", create=True)
    await cluster.converge("all joined")
    address = address_of(d)
    cluster.crash(d)
    for node in (a, b, c):
        recorder = cluster.recorders[node]
        await wait_for(lambda: "host-4" not in recorder.members["others"], "the callback")  # noqa: B023
        for group in ("workers", "others"):
            await wait_for(lambda: "host-4" not in recorder.members[group], "the callback")  # noqa: B023
            assert recorder.group_events(group)[-1] == gg.MemberLeftGroup(group, True, "host-4", "failed")
            assert node.get_members(group) == {"host-1", "host-2", "host-3"}
        assert recorder.node_events("host-4")[-2:] == [gg.NodeSuspected, gg.NodeFailed]
        assert statuses(node)["host-4"] is Status.DEAD
        (dead,) = [peer for peer in node.nodes() if peer.name == "host-4"]
        assert dead.address == address
    assert await a.create_group("more"), "the survivors converge"


async def test_crashed_member_id_is_reusable_immediately(cluster: Cluster, autojump_clock: MockClock) -> None:
    a, b, c = await cluster.start_all(3)
    for node in (a, b, c):
        await node.join_group("workers", 1, create=True)
    await cluster.converge("all joined")
    cluster.crash(c)
    restarted = await cluster.start(4, 1, name="host-3")
    assert await restarted.join_group("workers", 2), "the takeover must succeed"
    for node in (a, b):
        recorder = cluster.recorders[node]
        await wait_for(lambda: len(member_events(recorder, "host-3")) == 3, "taken over")  # noqa: B023
        assert [type(event) for event in member_events(recorder, "host-3")] == [
            gg.MemberJoinedGroup,
            gg.MemberLeftGroup,
            gg.MemberJoinedGroup,
        ]
        assert node.get_member_capabilities("workers", "host-3") == 2
        assert node.get_member_info("workers", "host-3").address == ("10.0.0.4", 7946)


async def test_address_reuse_reveals_crashed_node(cluster: Cluster, autojump_clock: MockClock) -> None:
    # Suspicion would take half an hour, so only the new process's reply can reveal the crash in time.
    config = LAN.but(suspicion_multiplier=500.0)
    a, b, c = await cluster.start_all(3, config=config)
    for node in (a, b, c):
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    cluster.crash(c)
    restarted = await cluster.start(3, 1, name="reborn", config=config)
    for node in (a, b, restarted):
        await wait_for(lambda: node.get_members("workers") == {"host-1", "host-2"}, "failure detected")  # noqa: B023
    await wait_for(lambda: "host-3" not in cluster.recorders[b].members["workers"], "the leave")
    assert cluster.recorders[b].group_events("workers")[-1] == gg.MemberLeftGroup(
        "workers", True, "host-3", "failed"
    )
    assert statuses(a) == {
        "host-1": Status.ALIVE,
        "host-2": Status.ALIVE,
        "host-3": Status.DEAD,
        "reborn": Status.ALIVE,
    }


async def test_one_way_link_failure_causes_no_false_leaves(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    coordinators = await cluster.start_all(4)
    for node in coordinators:
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    cluster.cut((1,), (2,), both_ways=False)
    await trio.sleep(60.0)
    assert await coordinators[2].create_group("more")
    for node in coordinators:
        assert set(statuses(node).values()) == {Status.ALIVE}
        events = cluster.recorders[node].events
        assert not [event for event in events if isinstance(event, gg.NodeFailed | gg.MemberLeftGroup)]


async def test_isolated_member_rejoins_automatically(cluster: Cluster, autojump_clock: MockClock) -> None:
    coordinators = await cluster.start_all(4)
    for node in coordinators:
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    d = coordinators[3]
    cluster.cut((4,), (1, 2, 3))
    await wait_for(
        lambda: not any("host-4" in node.get_members("workers") for node in coordinators[:3]), "gone"
    )
    await trio.sleep(20.0)
    cluster.network.heal()
    await cluster.converge("back")
    for node in coordinators[:3]:
        assert member_events(cluster.recorders[node], "host-4")[-2:] == [
            gg.MemberLeftGroup("workers", True, "host-4", "failed"),
            gg.MemberJoinedGroup("workers", True, "host-4"),
        ]
        incarnations = {peer.name: peer.incarnation for peer in node.nodes()}
        assert incarnations["host-4"] > 0, "refutation raises the incarnation"
    assert d.get_members("workers") == {f"host-{number}" for number in range(1, 5)}


async def test_missed_convergence_deadline_is_reported(cluster: Cluster, autojump_clock: MockClock) -> None:
    config = LAN.but(convergence_deadline=0.1)
    a, b = await cluster.start_all(2, config=config)
    assert await a.create_group("quick") is True
    cluster.network.line = Line(latency=Constant(0.15))
    assert await a.create_group("slow") is False
    assert a.get_groups() == {"quick", "slow"}
    assert await a.join_group("slow") is False
    cluster.network.line = Line(latency=Constant(0.001))
    await cluster.converge("final convergence")
    assert cluster.recorders[a].group_events("slow") == [
        gg.GroupCreated("slow", False),
        gg.MemberJoinedGroup("slow", False, "host-1"),
    ]
    assert cluster.recorders[a].group_events("quick") == [gg.GroupCreated("quick", True)]
    assert await b.join_group("slow") is True
    await cluster.converge("final convergence")
    assert cluster.recorders[a].group_events("slow")[-1] == gg.MemberJoinedGroup("slow", True, "host-2")


async def test_late_joiner_starts_with_full_state(cluster: Cluster, autojump_clock: MockClock) -> None:
    cluster.network.line = Line(latency=Uniform(0.001, 0.01), loss=0.1)
    coordinators = await cluster.start_all(3, join_timeout=60.0)
    for node in coordinators:
        for number in range(30):
            group = f"{node.member_id}/{number}"
            await node.join_group(group, {"number": number}, create=True, wait=False)
    await cluster.converge("before")
    late = await cluster.start(9, 2, join_timeout=60.0)
    assert late.get_groups() == coordinators[0].get_groups()
    assert len(late.get_groups()) == 90
    assert all(late.get_members(group) for group in late.get_groups())
    assert late.get_member_capabilities("host-3/29", "host-3") == {"number": 29}
    assert statuses(late) == {f"host-{number}": Status.ALIVE for number in (1, 2, 3, 9)}
    await cluster.converge("final convergence")


async def test_join_survives_concurrent_group_deletion_across_partition(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a, b = await cluster.start_all(2)
    await a.create_group("workers")
    cluster.cut((1,), (2,))
    await wait_for(lambda: statuses(a)["host-2"] is Status.DEAD, "cut off")
    await wait_for(lambda: statuses(b)["host-1"] is Status.DEAD, "cut off")
    await b.join_group("workers")
    await a.delete_group("workers")
    cluster.network.heal()
    for node in (a, b):
        await wait_for(lambda: set(statuses(node).values()) == {Status.ALIVE}, "partition healed")  # noqa: B023
    await cluster.converge("group recreated")
    assert a.get_members("workers") == b.get_members("workers") == {"host-2"}
    assert cluster.recorders[a].group_events("workers")[-3:] == [
        gg.GroupDeleted("workers", True),
        gg.GroupCreated("workers", True),
        gg.MemberJoinedGroup("workers", True, "host-2"),
    ]


async def test_watch_reports_leave_of_unconverged_initial_member(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a, b, _ = await cluster.start_all(3)
    await a.create_group("workers")
    cluster.cut((3,), (1, 2))  # blocks convergence, but is too brief to be detected
    await a.join_group("workers", wait=False)
    await wait_for(lambda: b.get_members("workers") == {"host-1"}, "b received the join")
    joins: list[gg.Event] = []
    leaves: list[gg.Event] = []
    b.watch_join_group("workers", joins.append)
    b.watch_leave_group("workers", leaves.append)
    await a.leave_group("workers", wait=False)
    cluster.network.heal()
    assert await b.join_group("workers")
    await wait_for(lambda: joins, "its own join")
    assert joins == [gg.MemberJoinedGroup("workers", True, "host-2")]
    assert [type(event) for event in leaves] == [gg.MemberLeftGroup]


async def test_duplicate_member_id_is_resolved_after_partition(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a, b, c = await cluster.start_all(3)
    await a.create_group("workers")
    cluster.cut((1,), (2, 3))
    await wait_for(lambda: statuses(a)["host-3"] is Status.DEAD, "cut off")
    await wait_for(lambda: statuses(c)["host-1"] is Status.DEAD, "cut off")
    duplicate = await cluster.start(4, 1, name="host-3")
    cluster.cut((4,), (2, 3))
    await duplicate.join_group("workers", "twin")
    await c.join_group("workers", "first")
    cluster.network.heal()
    coordinators = (a, b, c, duplicate)

    def has_one_owner() -> bool:
        if not all(node.get_members("workers") for node in coordinators):
            return False
        return len({node.get_member_info("workers", "host-3").node_id for node in coordinators}) == 1

    await wait_for(has_one_owner, "a single owner")
    capabilities = {node.get_member_capabilities("workers", "host-3") for node in coordinators}
    assert capabilities in ({"twin"}, {"first"})


def _warnings(caplog: pytest.LogCaptureFixture) -> list[logging.LogRecord]:
    return [record for record in caplog.records if record.levelno >= logging.WARNING]


@pytest.mark.parametrize("mode", ["end", "cancel"])
async def test_unconfirmed_leave_is_logged(
    cluster: Cluster, autojump_clock: MockClock, mode: str, caplog: pytest.LogCaptureFixture
) -> None:
    a = await cluster.start(1, 1)
    with trio.CancelScope() as scope:
        async with open_coordinator(
            "host-2", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"], config=UDP_ONLY
        ) as b:
            await b.join_group("workers", create=True)
            cluster.cut((1,), (2,))
            started = trio.current_time()
            if mode == "cancel":
                scope.cancel()
                await trio.sleep_forever()
    assert trio.current_time() - started == pytest.approx(LAN.leave_timeout, abs=0.1)
    (record,) = _warnings(caplog)
    assert "'host-2'" in record.getMessage()
    assert "no other node confirmed" in record.getMessage()
    await wait_for(lambda: a.get_members("workers") == frozenset(), "failure detected")
    assert cluster.recorders[a].group_events("workers")[-1] == gg.MemberLeftGroup(
        "workers", True, "host-2", "failed"
    )


async def test_leave_is_confirmed_despite_packet_loss(
    cluster: Cluster, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    cluster.network.line = Line(latency=Uniform(0.001, 0.02), loss=0.3)
    a, b, c = await cluster.start_all(3, join_timeout=60.0)
    options: dict[str, Any] = {"bind": "10.0.0.4:7946", "seeds": ["10.0.0.1:7946"], "join_timeout": 60.0}
    async with open_coordinator("host-4", config=LAN, **options) as d:
        await d.join_group("workers", create=True)
    for node in (a, b, c):
        assert statuses(node)["host-4"] is Status.LEFT
        assert node.get_members("workers") == frozenset()
    assert not _warnings(caplog)


async def test_idle_cluster_stays_stable_under_packet_loss(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    cluster.network.line = LINK.but(loss=0.05)
    coordinators = await cluster.start_all(5, join_timeout=60.0)
    for node in coordinators:
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    before = {node: len(cluster.recorders[node].group_events("workers")) for node in coordinators}
    await trio.sleep(120.0)
    for node in coordinators:
        assert len(cluster.recorders[node].group_events("workers")) == before[node]
        assert set(statuses(node).values()) <= {Status.ALIVE, Status.SUSPECT}
        assert gg.NodeFailed not in {type(event) for event in cluster.recorders[node].events}


# Waiting for convergence with `settle`.


async def test_settle_waits_for_changes_in_flight(cluster: Cluster, autojump_clock: MockClock) -> None:
    a, b, _ = await cluster.start_all(3)
    assert await b.settle() is True, "no changes are in flight"
    await a.create_group("workers")
    assert await b.settle() is True
    cluster.cut((3,), (1, 2))  # blocks convergence, but is too brief to be detected
    await a.join_group("workers", wait=False)
    await wait_for(lambda: b.get_members("workers"), "b received the join")
    with trio.move_on_after(0.1) as scope:
        await b.settle()
    assert scope.cancelled_caught
    async with b.events() as events:
        cluster.network.heal()
        assert await b.settle() is True
        with trio.fail_after(0.001):
            assert await anext(events) == gg.MemberJoinedGroup("workers", True, "host-1")


async def test_settle_returns_with_events_delivered_and_callbacks_scheduled(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a, b, _ = await cluster.start_all(3)
    groups = [f"group-{number}" for number in range(20)]
    plain: list[gg.Event] = []
    later: list[gg.Event] = []

    async def record_async(event: gg.Event) -> None:
        later.append(event)

    for group in groups:
        await a.create_group(group, wait=False)
        b.watch_join_group(group, plain.append)
        b.watch_join_group(group, record_async)
    assert await a.settle() is True
    assert await b.settle() is True
    cluster.cut((3,), (1, 2))
    for group in groups:
        await a.join_group(group, wait=False)
    await wait_for(lambda: all(map(b.get_members, groups)), "b received the join")
    assert plain == later == []
    cluster.network.heal()
    assert await b.settle() is True
    await trio.testing.wait_all_tasks_blocked()
    joins = {gg.MemberJoinedGroup(group, True, "host-1") for group in groups}
    assert (len(plain), set(plain)) == (20, joins)
    assert (len(later), set(later)) == (20, joins)


async def test_settle_on_one_group_ignores_other_groups(cluster: Cluster, autojump_clock: MockClock) -> None:
    a, b, _ = await cluster.start_all(3)
    for group in ("workers", "others"):
        await a.create_group(group)
    assert await b.settle() is True
    cluster.cut((3,), (1, 2))
    await a.join_group("workers", wait=False)
    await wait_for(lambda: b.get_members("workers"), "b received the join")
    started = trio.current_time()
    assert await b.settle("others") is True
    assert await b.settle("none") is True, "an unknown group has no pending events"
    assert trio.current_time() == started
    assert member_events(cluster.recorders[b], "host-1") == []
    cluster.network.heal()
    assert await b.settle("workers") is True
    await wait_for(lambda: member_events(cluster.recorders[b], "host-1"), "the join")


async def test_settle_returns_false_after_deadline(cluster: Cluster, autojump_clock: MockClock) -> None:
    config = LAN.but(convergence_deadline=0.1)
    a, b = await cluster.start_all(2, config=config)
    assert await a.create_group("workers") is True
    assert await b.settle() is True
    cluster.network.line = Line(latency=Constant(0.15))
    joins: list[gg.Event] = []
    a.watch_join_group("workers", joins.append)
    await a.join_group("workers", wait=False)
    started = trio.current_time()
    assert await a.settle("workers") is False
    assert trio.current_time() - started == pytest.approx(0.1, abs=0.01)
    await wait_for(lambda: joins, "the callback")
    assert joins == [gg.MemberJoinedGroup("workers", False, "host-1")]
    cluster.network.line = Line(latency=Constant(0.001))
    await cluster.converge("final convergence")
    assert await a.settle() is True


async def test_settle_raises_when_coordinator_stops(cluster: Cluster, autojump_clock: MockClock) -> None:
    a = await cluster.start(1, 1)
    results: list[object] = []

    async def settle(coordinator: Coordinator) -> None:
        with pytest.raises(gg.CoordinatorClosed):
            await coordinator.settle()
        results.append("closed")

    async with (
        trio.open_nursery() as nursery,
        open_coordinator("host-2", bind="10.0.0.2:7946", seeds=["10.0.0.1:7946"], config=UDP_ONLY) as b,
    ):
        await a.create_group("workers")
        cluster.cut((1,), (2,))
        await b.join_group("workers", wait=False)
        nursery.start_soon(settle, b)
        await wait_all_tasks_blocked()
    assert results == ["closed"]


# Leases.

LEASE = 5.0


def groups_of(coordinator: Coordinator, member: str) -> set[str]:
    return {group for group, members in view_of(coordinator).items() if member in members}


async def test_member_leaves_all_groups_exactly_at_lease_expiry(
    cluster: Cluster, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1, lease=LEASE)
    for group in ("workers", "others"):
        joined = trio.current_time()
        await b.join_group(group, create=True)
        await a.join_group(group)
    await a.create_group("more")
    await trio.sleep_until(joined + LEASE - 0.05)
    for node in (a, b):
        assert groups_of(node, "host-2") == {"workers", "others"}
    await trio.sleep_until(joined + LEASE + 0.001)
    assert groups_of(b, "host-2") == set()
    await wait_for(lambda: not groups_of(a, "host-2"), "the leave")
    await cluster.converge("the leave")
    assert trio.current_time() - joined - LEASE < 2.0
    assert groups_of(a, "host-1") == {"workers", "others"}, "other members are unaffected"
    assert member_events(cluster.recorders[a], "host-2")[-1] == gg.MemberLeftGroup(
        "workers", True, "host-2", "left"
    )
    assert statuses(a) == {"host-1": Status.ALIVE, "host-2": Status.ALIVE}, "the node stays alive"
    (record,) = _warnings(caplog)
    assert record.getMessage().startswith("coordinator 'host-2' is leaving all groups: its lease of 5 s")
    await trio.sleep(3 * LEASE)
    assert len(_warnings(caplog)) == 1


async def test_each_renewal_extends_lease(cluster: Cluster, autojump_clock: MockClock) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1, lease=LEASE)
    await b.join_group("workers", create=True)
    for _ in range(10):
        await trio.sleep(LEASE - 0.1)
        assert groups_of(a, "host-2") == {"workers"}
        b.renew_lease()
    await trio.sleep(LEASE - 0.1)
    assert groups_of(a, "host-2") == {"workers"}
    assert len(member_events(cluster.recorders[a], "host-2")) == 1
    await trio.sleep(0.1)
    await wait_for(lambda: not groups_of(a, "host-2"), "lease expired")


async def test_join_renews_expired_lease_of_a_program_that_has_never_renewed(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1, lease=LEASE)
    for _ in range(3):
        await b.join_group("workers", create=True)
        await trio.sleep(LEASE - 0.1)
        assert groups_of(a, "host-2") == {"workers"}
        await wait_for(lambda: not groups_of(a, "host-2"), "lease expired")
        assert not groups_of(b, "host-2")
    await wait_for(lambda: len(member_events(cluster.recorders[a], "host-2")) == 6, "all events")


async def test_membership_without_lease_never_expires(cluster: Cluster, autojump_clock: MockClock) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1)
    await b.join_group("workers", create=True)
    await trio.sleep(60.0)
    b.renew_lease()
    await trio.sleep(60.0)
    assert groups_of(a, "host-2") == {"workers"}


async def test_lease_expiry_spares_membership_owned_by_another_node(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1, lease=LEASE)
    for group in ("workers", "others"):
        await b.join_group(group, create=True)
    duplicate = await cluster.start(3, 1, name="host-2")
    await duplicate.leave_group("workers", "host-2")
    await duplicate.join_group("workers", "twin")
    await wait_for(lambda: groups_of(b, "host-2") == {"workers"}, "lease expired")
    await cluster.converge("the leave")
    await trio.sleep(2 * LEASE)
    assert groups_of(a, "host-2") == {"workers"}
    assert a.get_member_capabilities("workers", "host-2") == "twin"


async def test_join_after_pause_is_ordered_after_lease_expiry(
    cluster: Cluster, autojump_clock: MockClock
) -> None:
    a = await cluster.start(1, 1)
    b = await cluster.start(2, 1, lease=LEASE)
    for number in range(8):
        await b.join_group("workers", create=True)
        autojump_clock.jump(LEASE + number)  # simulate a process pause
        joined = trio.current_time()
        assert await b.join_group("others", create=True)
        await trio.sleep_until(joined + LEASE - 0.1)
        assert groups_of(b, "host-2") == {"others", "workers"}
        await trio.sleep_until(joined + LEASE + 1.0)
        assert groups_of(a, "host-2") == groups_of(b, "host-2") == set()


async def test_lease_expiry_withdraws_pending_takeover(cluster: Cluster, autojump_clock: MockClock) -> None:
    a, b, c = await cluster.start_all(3)
    for node in (a, b, c):
        await node.join_group("workers", create=True)
    await cluster.converge("all joined")
    cluster.crash(c)
    restarted = await cluster.start(4, 1, name="host-3", lease=0.05)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(restarted.join_group, "workers")
        await wait_for(lambda: len(member_events(cluster.recorders[a], "host-3")) >= 2, "failure detected")
    await trio.sleep(30.0)
    assert a.get_members("workers") == {"host-1", "host-2"}, "the lease expired"


async def test_lease_expires_once_until_renewed(autojump_clock: MockClock) -> None:
    expiries: list[float] = []
    lease = Lease(10.0, lambda: expiries.append(trio.current_time() - started))
    started = trio.current_time()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lease.keep)
        await trio.sleep(15.0)
        assert expiries == [], "the lease starts at the first renewal"
        for at in (15.0, 20.0, 29.0, 29.0, 60.0, 75.0):
            await trio.sleep_until(started + at)
            lease.renew()
        await trio.sleep(100.0)
        nursery.cancel_scope.cancel()
    assert expiries == pytest.approx([39.0, 70.0, 85.0])


@pytest.mark.parametrize("late", [0.001, 1.0])
async def test_late_renewal_triggers_expiry_first(autojump_clock: MockClock, late: float) -> None:
    expiries: list[float] = []
    lease = Lease(10.0, lambda: expiries.append(trio.current_time() - started))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lease.keep)
        for _ in range(8):
            expiries.clear()
            started = trio.current_time()
            lease.renew()
            await wait_all_tasks_blocked()
            autojump_clock.jump(10.0 + late)
            lease.renew()
            assert expiries == [pytest.approx(10.0 + late)]
            await trio.sleep(9.9)
            assert len(expiries) == 1, "the renewal restarted the lease"
        nursery.cancel_scope.cancel()


async def test_lease_without_duration_never_expires(autojump_clock: MockClock) -> None:
    lease = Lease(None, lambda: pytest.fail("lease expired"))
    with trio.move_on_after(1000.0):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lease.keep)
            for _ in range(3):
                lease.renew()
                await trio.sleep(200.0)
