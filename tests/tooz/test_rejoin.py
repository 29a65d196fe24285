"""A member whose `timeout` expired rejoins its groups when heartbeats resume."""

import pytest
from tooz import coordination

from gossipgroups.runtime.application_lease import Lease
from gossipgroups.runtime.calls import Query
from tests.support.waiting import LIMIT, wait_until
from tests.tooz.site import GROUP, ignore


@pytest.fixture
def leases(monkeypatch):
    created, initialise = [], Lease.__init__

    def record(self, *arguments):
        initialise(self, *arguments)
        created.append(self)

    monkeypatch.setattr(Lease, "__init__", record)
    return created


@pytest.fixture
def worker(site, leases):
    worker = site.started(b"worker", timeout=3600, leader="advisory")
    worker.join_group_create(GROUP, {"weight": 1})
    return worker


@pytest.fixture
def expire(worker, leases):
    """Return a function that expires the worker's lease without waiting in real time."""
    lease = leases[0]

    def move_deadline(snapshot):
        lease._until = 0
        lease._renewed.set()

    def expire():
        worker._coordinator._handle.send(Query(move_deadline))
        wait_until(lambda: not members(worker), "the expiry")
        worker._coordinator.settle().get(LIMIT)

    return expire


def members(coordinator):
    coordinator._coordinator.settle().get(LIMIT)
    return coordinator.get_members_with_capabilities(GROUP).get(LIMIT)


def test_heartbeat_restores_latest_capabilities_after_every_expiry(site, worker, expire):
    for weight in (2, 3):
        for value in (*range(100, 300), weight):  # a burst, so that the last update is rate-limited
            worker.update_capabilities(GROUP, {"weight": value})
        expire()
        worker.heartbeat()
        assert members(worker) == {b"worker": {"weight": weight}}
    wait_until(lambda: site.seed.get_members(GROUP).get(LIMIT) == {"worker"}, "the rejoin at the seed")


def test_heartbeat_rejoins_before_the_expiry_timer_fires(worker, leases, caplog):
    leases[0]._until = 0  # as after SIGCONT, before the timer has fired
    worker.heartbeat()
    assert members(worker) == {b"worker": {"weight": 1}}
    assert "is leaving all groups" in caplog.text


def test_group_left_while_expired_is_not_rejoined(worker, expire):
    expire()
    worker.leave_group(GROUP).get(LIMIT)
    worker.heartbeat()
    assert not members(worker)


def test_update_while_expired_is_published_by_the_heartbeat(worker, expire):
    expire()
    worker.update_capabilities(GROUP, "new").get(LIMIT)
    assert not members(worker)
    worker.heartbeat()
    assert members(worker) == {b"worker": "new"}


def test_removal_by_another_process_is_not_undone(site, worker, leases):
    site.seed.leave_group(GROUP, "worker").get(LIMIT)
    leases[0]._until = 0
    worker.heartbeat()
    assert not members(worker)


def test_group_deleted_while_expired_is_recreated(site, worker, expire):
    expire()
    site.seed.delete_group(GROUP).get(LIMIT)
    worker.heartbeat()
    assert b"worker" in members(worker)


@pytest.mark.parametrize("heartbeat_first", [False, True])
def test_application_can_rejoin_explicitly(worker, expire, heartbeat_first):
    expire()
    if heartbeat_first:
        worker.heartbeat()
    worker.join_group(GROUP, "new").get(LIMIT)
    assert members(worker) == {b"worker": "new"}
    with pytest.raises(coordination.MemberAlreadyExist):
        worker.join_group(GROUP).get(LIMIT)


def test_replacement_keeps_the_member_id(site, worker, expire, caplog):
    expire()
    site.started(b"worker").join_group(GROUP, "replacement").get(LIMIT)
    worker.heartbeat()
    assert members(worker) == {b"worker": "replacement"}
    assert "cannot rejoin group 'workers'" in caplog.text


def test_former_leader_does_not_displace_its_successor(site, worker, expire):
    successor = site.started(b"successor", leader="advisory")
    for candidate in (worker, successor):
        candidate.watch_elected_as_leader(GROUP, ignore)
        candidate.run_watchers()
        members(candidate)
    assert worker.get_leader(GROUP).get(LIMIT) == b"worker"
    expire()
    worker.heartbeat()
    assert b"worker" in members(worker)
    assert worker.get_leader(GROUP).get(LIMIT) == b"successor"
