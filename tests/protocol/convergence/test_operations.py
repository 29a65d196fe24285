"""Operations execute in order, wait for member id probes, and complete once their events are emitted."""

import pytest

from gossipgroups.errors import CoordinatorClosed, GroupAlreadyExists, MemberAlreadyJoined, MemberNotJoined
from gossipgroups.protocol.convergence.operations import Applied, Done, Operations, Outcome, Refused
from gossipgroups.protocol.convergence.scopes import epoch_scope
from gossipgroups.protocol.groups.memberships import acknowledge_removal, removal_registers
from gossipgroups.protocol.groups.rules import Create, Delete, Join, Leave, LeaveAll, Settle, Update
from gossipgroups.protocol.ids import NodeId
from gossipgroups.protocol.registers import MAX_COUNTER, GroupRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.holder_checks import HolderChecks
from gossipgroups.protocol.swim.probe import Purpose
from gossipgroups.protocol.wire.messages import ROOT, Scope
from tests.support.nodes import NOTHING, a_node, a_record, an_id, delayed_updates

ME, OTHER, THIRD = 0, 1, 2


def among(pending):
    """Stand in for `EventReporter.scopes_for`, with these scopes pending."""
    return lambda settle: {scope for scope in pending if settle.group in (None, scope)}


class Queue:
    """One node's operation queue, with a record of the probes that it requested."""

    def __init__(self, *stored: Register) -> None:
        self.state = State(an_id(ME), 100.0)
        self.challenges: list[NodeId] = []
        self.holders = HolderChecks(self.probe, Purpose.CHALLENGE)
        self.own_ids = HolderChecks(self.probe, Purpose.DEFEND)
        self.operations = Operations(self.state, self.merge, self.holders, self.own_ids, delayed_updates(ME))
        for register in (a_node(ME), a_node(OTHER), a_node(THIRD), *stored):
            self.merge(register)

    def probe(self, holder: NodeId, purpose: Purpose, now: float) -> None:
        if purpose is Purpose.CHALLENGE:
            self.challenges.append(holder)

    def merge(self, register: Register, now: float = 0.0) -> None:
        self.state.merge(register, 0.0)

    def run(self) -> list[Outcome]:
        self.operations.run(0.0)
        return self.outcomes()

    def outcomes(self) -> list[Outcome]:
        outcomes, self.operations.outcomes = self.operations.outcomes, []
        return outcomes


EXISTS = GroupRegister("g", 1)


def test_operation_completes_when_its_events_are_emitted() -> None:
    queue = Queue()
    number = queue.operations.submit(Create("g"))
    assert not queue.operations.idle
    assert queue.run() == [Applied(number)]
    assert queue.operations.idle
    queue.operations.reported("g", True)
    assert queue.outcomes() == []
    queue.operations.reported(ROOT, True)
    assert queue.outcomes() == [Done(number, True)]
    queue.operations.reported(ROOT, True)
    assert queue.outcomes() == []


@pytest.mark.parametrize("is_deleted_locally", [False, True])
def test_pending_creation_is_restored_unless_this_node_deleted_the_group(is_deleted_locally):
    queue = Queue()
    queue.operations.submit(Create("g"))
    if is_deleted_locally:
        queue.operations.submit(Delete("g"))

    def merge(register, now):  # a node reports every change of a group, including its own
        queue.merge(register)
        queue.operations.keeper.group_changed(register.group)

    queue.operations.keeper._merge = merge
    queue.run()
    merge(GroupRegister("g", 2), 0.0)
    queue.run()
    assert queue.state.replica.groups["g"].epoch == (2 if is_deleted_locally else 3)


def test_synchronous_probe_result_does_not_block_the_queue() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))

    def probe(holder: NodeId, purpose: Purpose, now: float) -> None:  # as if it had this node's address
        queue.merge(a_node(OTHER, 0, Status.DEAD))
        queue.holders.answered(holder, False)

    queue.holders._probe = probe
    number = queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == [Applied(number)]


def test_join_that_creates_group_converges_only_if_both_changes_do() -> None:
    for first, second in ((True, True), (True, False), (False, True)):
        queue = Queue()
        number = queue.operations.submit(Join("g", "a", NOTHING, create=True))
        assert queue.run() == [Applied(number)]
        queue.operations.reported(ROOT, first)
        assert queue.outcomes() == []
        queue.operations.reported("g", second)
        assert queue.outcomes() == [Done(number, first and second)]


def test_operations_execute_in_submission_order() -> None:
    queue = Queue()
    for command in (Create("g"), Create("g"), Join("g", "a", NOTHING), Leave("g", "a"), Delete("g")):
        queue.operations.submit(command)
    outcomes = queue.run()
    assert outcomes[0] == Applied(1)
    assert isinstance(outcomes[1], Refused)
    assert outcomes[1].number == 2
    assert isinstance(outcomes[1].error, GroupAlreadyExists)
    assert outcomes[2:] == [Applied(3), Applied(4), Applied(5)]
    assert queue.state.replica.groups["g"].epoch == 2


def test_one_batch_of_events_completes_several_operations() -> None:
    queue = Queue(EXISTS)
    for member in "ab":
        queue.operations.submit(Join("g", member, NOTHING))
    queue.run()
    queue.operations.reported("g", False)
    assert queue.outcomes() == [Done(1, False), Done(2, False)]


def test_contested_join_blocks_the_queue_until_owner_replies() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.operations.submit(Create("h"))
    assert queue.run() == queue.run() == []
    assert queue.challenges == [an_id(OTHER)]
    queue.holders.answered(an_id(OTHER), True)
    refused, applied = queue.run()
    assert isinstance(refused, Refused)
    assert isinstance(refused.error, MemberAlreadyJoined)
    assert applied == Applied(2)


def test_join_takes_over_id_from_unresponsive_owner() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER, clock=4))
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.holders.answered(an_id(OTHER), False)
    assert queue.run() == [Applied(1)]
    assert queue.state.views["g"]["a"] == a_record("g", "a", ME, clock=5)


def test_losing_concurrent_join_is_refused() -> None:
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == [Applied(1)]
    queue.merge(a_record("g", "a", OTHER, clock=2))
    queue.run()
    queue.own_ids.answered(an_id(OTHER), True)
    queue.run()
    queue.operations.reported("g", True)
    (refused,) = queue.outcomes()
    assert isinstance(refused, Refused)
    assert isinstance(refused.error, MemberAlreadyJoined)


def test_join_is_unconverged_if_its_id_was_contested_by_a_dead_node() -> None:
    queue = Queue(EXISTS)
    number = queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == [Applied(number)]
    queue.merge(a_record("g", "a", OTHER, clock=9))
    queue.operations.reported("g", True)
    assert queue.run() == []
    queue.merge(a_node(OTHER, 0, Status.DEAD))
    assert queue.run() == [Done(number, False)], "the view that converged did not have this member"
    assert queue.state.views["g"]["a"].node_id == an_id(ME)


@pytest.mark.parametrize("leave", [Leave("g", "a", own=True), LeaveAll("a")])
def test_own_leave_keeps_the_member_that_took_over_its_id(leave: Leave | LeaveAll) -> None:
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.merge(successor := a_record("g", "a", OTHER, clock=9))
    number = queue.operations.submit(leave)
    assert Applied(number) in queue.run()
    assert queue.state.views["g"] == {"a": successor}


def test_withdrawn_join_does_not_conflict_with_later_owner() -> None:
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.operations.submit(Leave("g", "a", own=True))
    queue.run()
    queue.merge(a_record("g", "a", OTHER, clock=3))
    queue.operations.reported("g", True)
    assert queue.outcomes() == [Done(1, True), Done(2, True)]


def test_join_completes_as_unconverged_if_a_peer_removes_the_member() -> None:
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.merge(a_record("g", "a", ME, clock=2, capabilities=None))
    queue.run()
    queue.operations.reported("g", True)
    assert queue.outcomes() == [Done(1, False)]


def test_repeated_joins_of_one_member_each_get_an_outcome() -> None:
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.merge(a_record("g", "a", ME, clock=2, capabilities=None))
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.merge(a_record("g", "a", OTHER, clock=4))
    queue.run()
    queue.own_ids.answered(an_id(OTHER), True)
    queue.run()
    queue.operations.reported("g", True)
    assert [type(outcome) for outcome in queue.outcomes()] == [Refused, Refused]


def test_probe_result_applies_to_one_operation_and_one_node() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    queue.holders.answered(an_id(OTHER), False)
    queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == []
    queue.holders.answered(an_id(THIRD), False)
    assert queue.run() == []
    queue.holders.answered(an_id(OTHER), True)
    assert isinstance(queue.run()[0], Refused)
    queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == []
    assert queue.challenges == [an_id(OTHER)] * 2


def test_owner_death_unblocks_contested_join() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == []
    queue.merge(a_node(OTHER, 0, Status.DEAD))
    assert queue.run() == [Applied(1)]


def test_owner_change_triggers_a_new_probe() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    queue.merge(a_record("g", "a", THIRD, clock=2))
    assert queue.run() == []
    assert queue.challenges == [an_id(OTHER), an_id(THIRD)]
    queue.holders.answered(an_id(OTHER), False)
    assert queue.run() == []
    queue.holders.answered(an_id(THIRD), False)
    assert queue.run() == [Applied(1)]


def test_queued_joins_probe_at_once_and_use_only_later_results():
    queue = Queue(EXISTS, a_record("g", "a", OTHER), a_record("g", "b", THIRD))
    for member in "ab":
        queue.operations.submit(Join("g", member, NOTHING))
        assert queue.run() == []
    assert queue.challenges == [an_id(OTHER), an_id(THIRD)]
    queue.holders.answered(an_id(THIRD), True)
    assert queue.run() == []
    successor = queue.operations.submit(Join("g", "b", NOTHING))  # THIRD may have died since its ack
    assert queue.run() == []
    queue.holders.answered(an_id(OTHER), True)
    assert [type(outcome) for outcome in queue.run()] == [Refused, Refused]
    assert queue.operations.queued == range(successor, successor + 1)
    assert queue.challenges[2:] == [an_id(THIRD)]
    queue.holders.answered(an_id(THIRD), False)
    assert queue.run() == [Applied(successor)]


def test_refuse_all_fails_every_queued_operation() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    applied = queue.operations.submit(Create("i"))
    waiting = [queue.operations.submit(command) for command in (Join("g", "a", NOTHING), Create("h"))]
    assert queue.run() == [Applied(applied)]
    error = CoordinatorClosed("shutting down")
    queue.operations.refuse_all(error)
    assert queue.outcomes() == [Refused(number, error) for number in waiting]
    assert queue.operations.idle
    queue.holders.answered(an_id(OTHER), False)
    assert queue.run() == []
    assert queue.state.views["g"]["a"] == a_record("g", "a", OTHER)


@pytest.mark.parametrize("group", [None, "g"])
def test_settle_completes_immediately_when_nothing_is_pending(group: str | None) -> None:
    queue = Queue(EXISTS)
    before = dict(queue.state.replica.by_hash)
    number = queue.operations.submit(Settle(group))
    assert queue.run() == [Applied(number)]
    assert queue.operations.idle
    queue.operations.assign_scopes(among([]))
    assert queue.outcomes() == [Done(number, True)]
    assert queue.operations.newly_awaited() == set()
    assert queue.state.replica.by_hash == before, "Settle must not change the replica"


def test_settle_returns_true_only_if_every_pending_change_converges() -> None:
    for converged in ((True, True, True), (True, False, True), (False, True, True), (True, True, False)):
        queue = Queue(EXISTS)
        number = queue.operations.submit(Settle())
        queue.run()
        scopes: list[Scope] = [ROOT, "g", "h"]
        queue.operations.assign_scopes(among(scopes))
        assert queue.operations.newly_awaited() == set(scopes)
        for scope, settled in zip(scopes, converged, strict=True):
            assert queue.outcomes() == []
            queue.operations.reported(scope, settled)
        assert queue.outcomes() == [Done(number, all(converged))]


@pytest.mark.parametrize("converged", [True, False])
def test_settle_for_one_group_ignores_changes_outside_it(converged: bool) -> None:
    queue = Queue(EXISTS)
    one, other = (queue.operations.submit(Settle(group)) for group in ("g", "h"))
    queue.run()
    queue.operations.assign_scopes(among([ROOT, "g"]))
    assert queue.outcomes() == [Done(other, True)]
    assert queue.operations.newly_awaited() == {"g"}
    queue.operations.reported(ROOT, not converged)
    assert queue.outcomes() == []
    queue.operations.reported("g", converged)
    assert queue.outcomes() == [Done(one, converged)]


def test_settle_ignores_later_changes() -> None:
    queue = Queue(EXISTS)
    number = queue.operations.submit(Settle())
    queue.run()
    queue.operations.assign_scopes(among(["g"]))
    queue.operations.assign_scopes(among(["g", "h"]))
    assert queue.operations.newly_awaited() == {"g"}
    queue.operations.reported("g", True)
    queue.operations.assign_scopes(among(["h"]))
    assert queue.outcomes() == [Done(number, True)]


def test_settle_runs_after_earlier_operations_in_the_same_turn() -> None:
    queue = Queue(EXISTS)
    join, refused, settle, late = (
        queue.operations.submit(command)
        for command in (Join("g", "a", NOTHING), Create("g"), Settle("g"), Leave("g", "a"))
    )
    applied, error, *rest = queue.run()
    assert (applied, rest) == (Applied(join), [Applied(settle), Applied(late)])
    assert isinstance(error, Refused)
    assert error.number == refused
    queue.operations.assign_scopes(among(["g"]))
    queue.operations.reported("g", False)
    assert queue.outcomes() == [Done(join, False), Done(late, False), Done(settle, False)]


def test_settle_queues_behind_a_contested_join() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    join, settle = (queue.operations.submit(command) for command in (Join("g", "a", NOTHING), Settle()))
    assert queue.run() == []
    queue.operations.assign_scopes(among([]))
    assert queue.outcomes() == [], "Settle must wait for the join"
    queue.holders.answered(an_id(OTHER), False)
    assert queue.run() == [Applied(join), Applied(settle)]
    queue.operations.assign_scopes(among(["g"]))
    queue.operations.reported("g", True)
    assert queue.outcomes() == [Done(join, True), Done(settle, True)]


def test_probe_result_is_discarded_when_owner_changes() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    number = queue.operations.submit(Join("g", "a", NOTHING))
    assert queue.run() == []
    queue.holders.answered(an_id(OTHER), False)
    queue.state.merge(a_node(OTHER + 1), 0.0)
    queue.state.merge(a_record("g", "a", OTHER + 1, clock=5), 0.0)
    assert queue.run() == []
    queue.state.merge(a_record("g", "a", OTHER, clock=6), 0.0)
    assert queue.run() == [], "the returning owner must be probed again"
    queue.holders.answered(an_id(OTHER), True)
    (refused,) = queue.run()
    assert isinstance(refused, Refused)
    assert refused.number == number


def test_refuse_all_fails_a_queued_settle() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER))
    numbers = [queue.operations.submit(command) for command in (Join("g", "a", NOTHING), Settle())]
    queue.run()
    error = CoordinatorClosed("shutting down")
    queue.operations.refuse_all(error)
    queue.operations.assign_scopes(among(["g"]))
    assert queue.outcomes() == [Refused(number, error) for number in numbers]


def test_join_advances_group_to_epoch_of_stored_record() -> None:
    queue = Queue(EXISTS, a_record("g", "a", OTHER, clock=4, epoch=3, capabilities=None))
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    assert list(queue.state.views["g"]) == ["a"]


def test_recreated_group_adopts_epoch_of_stored_record() -> None:
    queue = Queue(a_record("g", "a", OTHER, clock=4, epoch=3, capabilities=None))
    queue.operations.submit(Join("g", "a", NOTHING, create=True))
    queue.run()
    assert list(queue.state.views["g"]) == ["a"]


def test_logical_clock_overflow_does_not_block_leaving_other_groups() -> None:
    queue = Queue(*(GroupRegister(group, 1) for group in "gh"))
    for command in (Join("h", "a", NOTHING), Join("g", "a", NOTHING)):
        queue.operations.submit(command)
    queue.run()
    queue.merge(a_record("g", "a", ME, clock=MAX_COUNTER))
    queue.operations.submit(LeaveAll("a"))
    queue.run()
    assert {group: list(queue.state.views[group]) for group in "gh"} == {"g": ["a"], "h": []}


def test_leave_all_removes_only_the_local_member() -> None:
    queue = Queue(*(GroupRegister(group, 1) for group in "ghij"), a_record("h", "a", OTHER))
    for command in (Join("g", "a", NOTHING), Join("i", "b", NOTHING), Join("j", "a", NOTHING)):
        queue.operations.submit(command)
    queue.run()
    number = queue.operations.submit(LeaveAll("a"))
    assert queue.run() == [Applied(number)]
    assert {group: list(queue.state.views[group]) for group in "ghij"} == {
        "g": [],
        "h": ["a"],
        "i": ["b"],
        "j": [],
    }
    queue.operations.reported("g", True)
    queue.operations.reported("j", True)
    assert Done(number, True) in queue.outcomes()
    again = queue.operations.submit(LeaveAll("a"))
    assert queue.run() == [Applied(again), Done(again, True)], "there is nothing to wait for"


def test_leave_for_an_earlier_join_keeps_the_member():
    queue, current = Queue(EXISTS), object()
    queue.operations.submit(Join("g", "a", NOTHING, token=current))
    queue.run()
    number = queue.operations.submit(Leave("g", "a", own=True, token=object()))
    assert queue.run() == [Applied(number), Done(number, True)]
    assert list(queue.state.views["g"]) == ["a"]


def test_second_join_replaces_the_first_while_a_rival_holds_the_id():
    queue, first, second = Queue(EXISTS), object(), object()
    queue.operations.submit(Join("g", "a", NOTHING, token=first))
    queue.run()
    queue.merge(a_record("g", "a", OTHER, clock=9))
    number = queue.operations.submit(Join("g", "a", NOTHING, token=second))
    assert queue.run() == []
    queue.holders.answered(an_id(OTHER), False)
    assert queue.run() == [Applied(number)]
    assert queue.state.memberships.ended == [(first, "replaced")]
    assert queue.state.memberships.token_of("g", "a") is second


def test_membership_ends_if_its_record_cannot_be_restored():
    queue, token = Queue(EXISTS), object()
    queue.operations.submit(Join("g", "a", NOTHING, token=token))
    queue.run()
    queue.merge(a_record("g", "a", OTHER, clock=MAX_COUNTER, capabilities=None))
    queue.run()
    assert queue.state.memberships.ended == [(token, "removed")]


def test_removal_marker_of_a_member_that_has_left_is_only_acknowledged():
    queue = Queue(EXISTS)
    marker, _ = removal_registers(a_record("g", "a", ME))
    queue.merge(marker)
    queue.operations.keeper.removal_received(marker, 0.0)
    queue.state.changed_groups.clear()
    queue.run()
    assert list(queue.state.replica.records["g"].values()) == [acknowledge_removal(marker)]
    assert not queue.state.changed_groups


def test_update_of_a_resurrected_record_is_written_without_waiting_for_a_batch():
    """A batch takes its capabilities from the local memberships, which lack this member."""
    queue = Queue(GroupRegister("g", 2), a_record("g", "a", ME, epoch=3))
    for member in range(100):
        queue.operations._delayed._schedule.updated("busy", str(member), 0.0)
    numbers = [queue.operations.submit(command) for command in (Create("g"), Update("g", "a", b"\x01"))]
    assert queue.run() == [Applied(number) for number in numbers]
    assert queue.state.views["g"]["a"].capabilities == b"\x01"


def test_held_update_is_refused_if_its_member_is_missing_from_the_view():
    queue = Queue(EXISTS)
    queue.operations.submit(Join("g", "a", NOTHING))
    queue.run()
    number = queue.operations.submit(Update("g", "a", b"\x01"))
    for _ in range(2):  # one turn accepts the update, and the next finds it held
        queue.operations.run(0.0, is_held=lambda group: True)
    assert queue.outcomes() == [Applied(number)]
    queue.merge(a_record("g", "a", OTHER, clock=9, capabilities=None))
    queue.state.views.touched.clear()  # the keeper would otherwise restore the record first
    (refused,) = queue.run()
    assert (refused.number, type(refused.error)) == (number, MemberNotJoined)


def test_creation_waits_for_no_epoch_of_another_group():
    queue = Queue()
    separated, other = (queue.operations.submit(Create(group)) for group in "gh")
    queue.run()
    queue.operations.await_epochs(["g"])
    queue.operations.reported(ROOT, True)
    assert queue.outcomes() == [Done(other, True)]
    queue.operations.reported(epoch_scope("g"), True)
    assert queue.outcomes() == [Done(separated, True)]
