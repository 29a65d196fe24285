"""A partitioner's ring matches the reported members, despite races during construction."""

from typing import Any

import pytest
from tooz import coordination, hashring

from gossipgroups.tooz import partitions
from tests.support.waiting import LIMIT
from tests.tooz.site import GROUP, Site


def ring(partitioner: Any) -> dict[bytes, int]:
    """Return the weight of each member on the ring."""
    return dict(partitioner.ring.nodes)


@pytest.mark.parametrize("moment", ["before the read", "after the read"])
def test_member_joining_during_construction_enters_the_ring(
    site: Site, monkeypatch: pytest.MonkeyPatch, moment: str
) -> None:
    coordinator, other = site.started(b"a"), site.started(b"b")
    coordinator.create_group(GROUP).get(LIMIT)
    read = coordinator.get_members

    def read_while_another_joins(group_id: bytes) -> Any:
        if not coordinator._hooks_leave_group:  # adding a watch reads the members too
            return read(group_id)
        members = read(group_id).get(LIMIT) if moment == "after the read" else None
        other.join_group(group_id, {"weight": 3}).get(LIMIT)
        return _Completed(members) if members is not None else read(group_id)

    monkeypatch.setattr(coordinator, "get_members", read_while_another_joins)
    partitioner = coordinator.join_partitioned_group(GROUP)
    coordinator.run_watchers()
    assert ring(partitioner) == {b"a": 1, b"b": 3}
    other.leave_group(GROUP).get(LIMIT)
    coordinator.run_watchers()
    assert ring(partitioner) == {b"a": 1}
    assert coordinator.run_watchers() == []


class _Completed:
    """An already completed result."""

    def __init__(self, value: Any) -> None:
        self._value = value

    def get(self) -> Any:
        return self._value


def test_rejoin_updates_the_weight(site: Site) -> None:
    coordinator, other = site.started(b"a"), site.started(b"b")
    partitioner = coordinator.join_partitioned_group(GROUP)
    other.join_partitioned_group(GROUP, weight=2)
    coordinator.run_watchers()
    assert ring(partitioner) == {b"a": 1, b"b": 2}
    other.stop()
    other.start()
    other.join_partitioned_group(GROUP, weight=1)
    coordinator.run_watchers()
    assert ring(partitioner) == {b"a": 1, b"b": 1}
    expected = hashring.HashRing([b"a", b"b"])
    assert partitioner.ring._partitions == expected._partitions, "stale points remain on the ring"


def test_hosted_members_get_no_share(site: Site) -> None:
    coordinator = site.started(b"a")
    site.seed.join_group(GROUP, member_id="earlier", create=True).get(LIMIT)
    partitioner = coordinator.join_partitioned_group(GROUP)
    site.seed.join_group(GROUP, member_id="later").get(LIMIT)
    site.started(b"\xff").join_partitioned_group(GROUP)
    coordinator.run_watchers()
    assert len(coordinator.get_members(GROUP).get(LIMIT)) == 4
    assert ring(partitioner) == {b"a": 1, b"\xff": 1}


def test_transient_member_is_removed_from_the_ring(site: Site) -> None:
    coordinator, other = site.started(b"a"), site.started(b"b")
    partitioner = coordinator.join_partitioned_group(GROUP)
    for _ in range(3):
        other.join_group(GROUP).get(LIMIT)
        other.leave_group(GROUP).get(LIMIT)
    coordinator.run_watchers()
    assert ring(partitioner) == {b"a": 1}


@pytest.mark.parametrize(
    ("capabilities", "weight"),
    [
        (None, 1),
        ("heavy", 1),
        ({"weight": "heavy"}, 1),
        ({"weight": -3}, 1),
        ({"weight": 10**12}, partitions.MAX_WEIGHT),
        ({"weight": 7}, 7),
    ],
)
def test_peer_weights_are_validated_and_clamped(
    site: Site, capabilities: Any, weight: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(partitions, "MAX_WEIGHT", 64)
    coordinator, other = site.started(b"a"), site.started(b"b")
    other.join_group_create(GROUP, capabilities)
    partitioner = coordinator.join_partitioned_group(GROUP)
    assert ring(partitioner)[b"b"] == min(weight, 64)


def test_partitioner_for_missing_group_leaks_no_watch(site: Site) -> None:
    coordinator = site.started(b"a")
    with pytest.raises(coordination.GroupNotCreated):
        partitions.WatchingPartitioner(coordinator, GROUP)
    assert not coordinator._hooks_join_group


@pytest.mark.parametrize("step", ["watch_join_group", "watch_leave_group", "get_member_info"])
def test_failed_construction_leaks_no_watch(site: Site, monkeypatch: pytest.MonkeyPatch, step: str) -> None:
    coordinator = site.started(b"a")

    def fail(group_id: bytes, *_: Any) -> Any:
        raise coordination.OperationTimedOut(step)

    monkeypatch.setattr(coordinator, step, fail)
    with pytest.raises(coordination.OperationTimedOut):
        coordinator.join_partitioned_group(GROUP)
    assert not coordinator._hooks_join_group
    assert not coordinator._hooks_leave_group
    assert not len(coordinator._coordinator._callbacks.watches)


def test_member_that_restarts_while_the_driver_is_stopped_gets_its_new_weight(site: Site) -> None:
    witness, coordinator, other = (site.started(name) for name in (b"w", b"a", b"b"))
    witness.join_partitioned_group(GROUP)
    other.join_partitioned_group(GROUP, weight=2)
    partitioner = coordinator.join_partitioned_group(GROUP)
    coordinator.stop()
    other.stop()
    other.start()
    other.join_partitioned_group(GROUP, weight=5)
    coordinator.start()
    coordinator.run_watchers()
    assert ring(partitioner) == {b"w": 1, b"b": 5}
