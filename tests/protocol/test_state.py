"""A node's live set, views, digests and node events are derived from its stored registers."""

from functools import reduce
from operator import xor

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.events import Event, NodeFailed, NodeJoined, NodeLeft, NodeSuspected
from gossipgroups.protocol.groups.limits import Limits
from gossipgroups.protocol.groups.view import view_of
from gossipgroups.protocol.registers import GroupRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from tests.support.nodes import a_node, a_record, an_id, registers

ME = 9


def _state() -> State:
    state = State(an_id(ME), 100.0)
    state.merge(a_node(ME), 0.0)
    state.events.clear()
    return state


@pytest.mark.long
@given(st.lists(st.tuples(st.booleans(), registers), max_size=40))
def test_derived_state_matches_stored_registers(steps: list[tuple[bool, Register]]) -> None:
    state = _state()
    for forget, register in steps:
        if forget:
            stored = state.replica.find(register) == register
            assert state.forget(register) == stored
        else:
            state.merge(register, 1.0)
        nodes = state.replica.nodes.values()
        assert state.live.ids == sorted(node.node_id for node in nodes if node.status.live)
        assert state.live.suspects == {node.node_id for node in nodes if node.status is Status.SUSPECT}
        assert state.epochs_digest == reduce(
            xor, (group.hash for group in state.replica.groups.values() if group.epoch % 2), 0
        )
        assert all(state.views[group] == view_of(state.replica, group) for group in "gh")
    joined: dict[bytes, bool] = {}
    for event in state.events:
        match event:
            case NodeJoined(node_id):
                assert not joined.get(node_id)
                joined[node_id] = True
            case NodeFailed(node_id) | NodeLeft(node_id):
                assert joined.get(node_id)
                joined[node_id] = False
            case NodeSuspected(node_id):
                assert joined.get(node_id)
    assert {an_id(ME), *(node_id for node_id, live in joined.items() if live)} == set(state.live.ids)


@pytest.mark.long
@given(
    st.lists(
        st.lists(registers | st.builds(a_node, st.integers(1, 9)), unique_by=lambda register: register.key)
    ),
    st.builds(Limits, st.integers(2, 9), *[st.just(9)] * 3),
)
def test_add_nodes_is_equivalent_to_individual_merges(
    datagrams: list[list[Register]], limits: Limits
) -> None:
    batched, plain = State(an_id(ME), 100.0, limits), State(an_id(ME), 100.0, limits)
    datagrams = [[a_node(ME)], *datagrams]
    for batch in datagrams:
        for register in batch[len(batched.add_nodes(batch)) :]:
            batched.merge(register, 1.0)
        for register in batch:
            plain.merge(register, 1.0)
        assert _observable_state(batched) == _observable_state(plain)


def _observable_state(state: State) -> tuple[object, ...]:
    replica, live = state.replica, state.live
    return (
        *(replica.by_hash, replica.compared, replica.tree.root, replica.tree.buckets, replica.changes),
        *(replica.nodes, replica.records, replica.over_limit, state.status_changed_at),
        *(live.ids, live.suspects, live.digest, live.version),
        *(state.events, state.nodes_changed, state.views.digests, state.views.touched, len(state.tombstones)),
    )


def _merge_events(state: State, register: Register) -> list[type[Event]]:
    state.merge(register, 0.0)
    emitted = [type(event) for event in state.events]
    state.events.clear()
    return emitted


def test_each_node_transition_emits_events_once() -> None:
    state = _state()
    assert _merge_events(state, a_node(1)) == [NodeJoined]
    assert _merge_events(state, a_node(1)) == []
    assert _merge_events(state, a_node(1, 0, Status.SUSPECT)) == [NodeSuspected]
    assert _merge_events(state, a_node(1, 1)) == []
    assert _merge_events(state, a_node(1, 1, Status.SUSPECT)) == [NodeSuspected]
    assert _merge_events(state, a_node(1, 2, Status.SUSPECT)) == []
    assert _merge_events(state, a_node(1, 2, Status.DEAD)) == [NodeFailed]
    assert _merge_events(state, a_node(1, 3)) == [NodeJoined]
    assert _merge_events(state, a_node(1, 3, Status.LEFT)) == [NodeLeft]
    assert _merge_events(state, a_node(2, 0, Status.SUSPECT)) == [NodeJoined, NodeSuspected]
    assert _merge_events(state, a_node(3, 0, Status.DEAD)) == []


def test_suspect_set_tracks_current_status() -> None:
    state = _state()
    for status, incarnation, suspects in (
        (Status.SUSPECT, 0, {an_id(1)}),
        (Status.ALIVE, 1, set()),
        (Status.SUSPECT, 1, {an_id(1)}),
        (Status.DEAD, 1, set()),
        (Status.SUSPECT, 2, {an_id(1)}),
    ):
        state.merge(a_node(1, incarnation, status), 0.0)
        assert state.live.suspects == suspects
    state.forget(a_node(1, 2, Status.SUSPECT))
    assert state.live.suspects == set()
    assert an_id(1) not in state.live


def test_no_events_are_emitted_for_local_node() -> None:
    state = _state()
    for status in (Status.SUSPECT, Status.DEAD, Status.LEFT):
        assert _merge_events(state, a_node(ME, 0, status)) == []
    assert state.own.status is Status.LEFT


def test_changed_groups_and_nodes_are_flagged_for_snapshot() -> None:
    state = _state()
    state.nodes_changed = False
    state.merge(GroupRegister("g", 1), 0.0)
    assert state.changed_groups == {"g"}
    assert not state.nodes_changed
    state.merge(a_node(1), 0.0)
    assert state.nodes_changed


@pytest.mark.parametrize("age", [0.0, 99.0, 100.0])
def test_expired_tombstone_is_not_accepted(age: float) -> None:
    state = _state()
    accepted = state.merge(a_record("g", "a", 1, capabilities=None), 0.0, age) is not None
    assert accepted == (age < 100.0)


def test_forget_ignores_superseded_register() -> None:
    state = _state()
    state.merge(a_node(1, 1), 0.0)
    assert not state.forget(a_node(1))
    assert an_id(1) in state.live


def _state_with_a_pending_update():
    state, record = _state(), a_record("g", "a", ME)
    for register in (a_node(1), GroupRegister("g", 1), record):
        state.merge(register, 0.0)
    state.memberships.written(record)
    state.memberships.update("g", "a", b"\x01")
    return state


def test_pending_update_is_shown_by_one_record_until_it_changes():
    state = _state_with_a_pending_update()
    shown = state.shown("g")["a"]
    assert shown.capabilities == b"\x01"
    assert state.shown("g")["a"] is shown
    state.memberships.update("g", "a", b"\x02")
    assert state.shown("g")["a"].capabilities == b"\x02"


def test_pending_update_is_not_shown_on_the_record_of_a_rival():
    state = _state_with_a_pending_update()
    state.merge(rival := a_record("g", "a", 1, clock=2), 0.0)
    assert state.shown("g") == {"a": rival}


def test_node_that_has_left_reports_no_new_nodes():
    state = _state()
    state.merge(a_node(ME, 0, Status.LEFT), 0.0)
    assert state.add_nodes([a_node(1)]) == [a_node(1)]
    assert state.events == []
