"""What one node sends and reports for each entry that it receives, and when its operations complete."""

import pytest

from gossipgroups.events import GroupCreated, GroupDeleted, MemberJoinedGroup, MemberLeftGroup
from gossipgroups.protocol.convergence.scopes import epoch_scope
from gossipgroups.protocol.groups.limits import Limits, eviction_priority
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, Settle
from gossipgroups.protocol.ids import CLAIM_GROUPS
from gossipgroups.protocol.registers import GroupRegister
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.messages import ROOT, AckRequest, Acks, Entry, Rumours, Want
from tests.support.exchange import CONFIG, Exchange
from tests.support.nodes import NOTHING, a_node, a_record

DEADLINE = CONFIG.convergence_deadline


def join(group="g", **options):
    return Join(group, "m", NOTHING, **options)


@pytest.mark.parametrize(
    ("kind", "age", "reply"),
    [(AckRequest, 0, [Acks]), (AckRequest, 1, [Acks]), (Acks, 0, []), (Acks, 1, [Acks])],
)
def test_unrequested_entry_is_answered_only_if_its_round_is_over(kind, age, reply):
    node = Exchange()
    node.submit(join())
    entry = node.tracker.entry("g")
    assert node.receive(kind, entry._replace(stamp=entry.stamp - age, bits=b"\x00")) == reply


@pytest.mark.parametrize(
    ("kind", "group", "digest", "reply"),
    [
        (AckRequest, "unknown", 7, [Want]),
        (AckRequest, "deleted", 7, [Want]),
        (AckRequest, "g", 7, []),
        (AckRequest, "unknown", 0, []),
        (Acks, "unknown", 7, []),
    ],
)
def test_request_about_an_absent_group_fetches_its_register(kind, group, digest, reply):
    node = Exchange()
    node.merge(GroupRegister("deleted", 2))
    assert node.receive(kind, Entry(group, 1, digest, b"\x00")) == reply


@pytest.mark.parametrize("has_left", [False, True])
def test_only_a_node_that_has_left_says_so_before_each_poll(has_left):
    node = Exchange()
    node.merge(node.state.own.become(Status.LEFT, 0) if has_left else a_node(3))
    node.exchange.send(node.now + CONFIG.settle_pace)
    node.sent.clear()
    node.exchange.send(node.now + DEADLINE / 2)
    poll = [Rumours, AckRequest] if has_left else [AckRequest]
    assert [type(section) for section in node.sent[: len(poll)]] == poll


def test_repeated_entry_does_not_reopen_an_epoch():
    node = Exchange()
    for is_first in (True, False):
        node.receive(Acks, node.epoch_entry("g"))
        assert (epoch_scope("g") in node.tracker.open) == is_first
        node.turn()


def test_converged_scopes_do_not_report_the_creation_of_another_group():
    node = Exchange()
    number = node.submit(join(), Create("new"))
    node.receive(Acks, node.epoch_entry("g"))
    node.acknowledge("g")
    assert (node.events(), node.result(number)) == ([MemberJoinedGroup("g", True, "m")], None)


def test_creation_completes_with_its_epoch_while_the_root_keeps_changing():
    node = Exchange()
    number = node.submit(Create("new"))
    node.turn(1.1 * node.tracker.poller.max_wait)
    node.merge(GroupRegister("other", 1))
    assert node.result(number) is None
    node.acknowledge(epoch_scope("new"))
    assert (node.events(), node.result(number)) == ([GroupCreated("new", True)], True)


@pytest.mark.parametrize("is_new_round", [False, True])
def test_only_a_new_round_of_a_group_confirms_a_recovered_node(is_new_round):
    node = Exchange()
    node.merge(a_node(2, 0, Status.SUSPECT), a_record("g", "m", 1))
    old = node.tracker.entry("g")
    ack = 1 << node.state.live.index(a_node(1).node_id)
    node.receive(Acks, old._replace(bits=bytes([ack])))
    node.turn()
    node.merge(a_node(2, 0, Status.DEAD))
    node.turn(1.1 * node.tracker.poller.max_wait)
    node.merge(GroupRegister("other", 1))
    node.acknowledge(epoch_scope("other"))
    node.merge(a_node(2, 1), *[a_record("g", "n", 1)] * is_new_round)
    number = node.submit(Settle())
    node.acknowledge("g")
    assert node.tracker.is_separated
    assert node.result(number) is (True if is_new_round else None)


def test_converged_members_are_reported_as_soon_as_their_creation_is_overdue():
    node = Exchange()
    node.submit(Create("new"))
    node.turn(DEADLINE / 2)
    node.submit(join("new"))
    node.acknowledge("new")
    assert node.events() == []
    node.turn(DEADLINE / 2)
    node.turn()
    assert node.events() == [GroupCreated("new", False), MemberJoinedGroup("new", True, "m")]


@pytest.mark.parametrize("has_new_node", [False, True])
def test_change_that_is_reverted_within_a_turn_waits_only_for_new_nodes(has_new_node):
    node = Exchange()
    node.merge(a_record("g", "other", 1))
    node.acknowledge("g")
    node.merge(*[a_node(3)] * has_new_node)
    number = node.submit(join(), Leave("g", "m"))
    assert node.result(number) is (None if has_new_node else True)
    node.turn(DEADLINE)
    assert node.result(number) is (not has_new_node)


def test_settle_waits_until_a_new_node_has_converged():
    node = Exchange()
    node.merge(a_node(3))
    number = node.submit(Settle())
    assert node.result(number) is None
    node.acknowledge(ROOT)
    assert node.result(number) is True


def test_claims_are_left_out_of_the_convergence_times():
    node = Exchange()
    node.merge(GroupRegister(CLAIM_GROUPS[0], 1))
    node.acknowledge(ROOT)
    counts = []
    for group in (CLAIM_GROUPS[0], "g"):
        before = sum(node.node.reports.times.counts)
        node.merge(a_record(group, "m", 1))
        node.acknowledge(group)
        counts.append(sum(node.node.reports.times.counts) - before)
    assert counts == [0, 1]


def test_member_of_an_evicted_group_does_not_recreate_it():
    node = Exchange(limits=Limits(groups=2))
    first, second, last = sorted((GroupRegister(name, 1) for name in "ghi"), key=eviction_priority)
    node.submit(join(last.group, create=True))
    node.merge(first, second)
    assert last.group not in node.state.replica.groups
    assert node.state.memberships.keys("m") == []


def test_deletion_is_reported_although_the_local_member_has_joined_again():
    node = Exchange()
    node.submit(join())
    node.acknowledge("g")
    node.events()
    node.submit(Leave("g", "m"), Delete("g"), join(create=True))
    node.acknowledge(ROOT, "g")
    kinds = [MemberLeftGroup, GroupDeleted, GroupCreated, MemberJoinedGroup]
    assert [type(event) for event in node.events()] == kinds


def test_held_view_is_published_although_nothing_else_happens():
    node = Exchange()
    views = node.node.reports.views
    views.followed = {"g"}
    node.merge(a_node(3), *(a_record("g", str(number), number) for number in (1, 2, 3)))
    node.acknowledge(ROOT, "g")
    views.unpublished.clear()
    node.state.live.lost.add(a_node(1).node_id)
    node.merge(a_node(1, 0, Status.DEAD), a_node(2, 0, Status.SUSPECT), a_node(3, 0, Status.SUSPECT))
    assert views.unpublished == {}
    node.turn(views.deadline - node.now)
    assert set(views.unpublished["g"].records) == {"2", "3"}


def test_round_of_an_earlier_epoch_does_not_report_the_current_one():
    node = Exchange()
    node.merge(GroupRegister("h", 1))
    node.receive(Acks, node.epoch_entry("h"))  # converged, but this turn also brings a later epoch
    node.merge(GroupRegister("h", 3))
    assert node.events() == []


def test_join_does_not_complete_at_its_deadline_while_a_later_creation_of_its_group_is_pending():
    node = Exchange()
    number = node.submit(join())
    node.turn(DEADLINE / 2)
    node.merge(GroupRegister("g", 3))
    node.turn(DEADLINE / 2)
    assert node.result(number) is None
    node.turn(DEADLINE / 2)
    assert node.result(number) is False
