"""Snapshots are immutable and complete, and each change produces a new one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.errors import GroupNotCreated, MemberNotJoined
from gossipgroups.protocol.registers import GroupRegister, encode_capabilities
from gossipgroups.protocol.snapshot import MemberInfo, NodeInfo, ShardedViews, Snapshot
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from tests.support.nodes import a_node, a_record, an_address, an_id


def _state() -> State:
    state = State(an_id(1), 100.0)
    slots = encode_capabilities({"slots": [4]})
    for register in (
        a_node(2),
        a_node(1, 3),
        GroupRegister("g", 1),
        GroupRegister("empty", 1),
        GroupRegister("gone", 2),
        a_record("g", "a", 2, capabilities=slots),
        a_record("g", "b", 1),
    ):
        state.merge(register, 0.0)
    return state


def test_snapshot_has_groups_members_and_nodes() -> None:
    snapshot = Snapshot().next(_state(), 7)
    assert snapshot.sequence == 7
    assert snapshot.groups() == {"g", "empty"}
    assert set(snapshot.view("g")) == {"a", "b"}
    assert snapshot.view("empty") == {}
    assert snapshot.member("g", "a") == MemberInfo("g", "a", {"slots": [4]}, an_id(2), "n2", an_address(2))
    assert snapshot.capabilities("g", "b") is None
    assert snapshot.nodes() == (
        NodeInfo(an_id(1), "n1", an_address(1), Status.ALIVE, 3),
        NodeInfo(an_id(2), "n2", an_address(2), Status.ALIVE, 0),
    )


def test_capabilities_are_a_fresh_copy_each_time() -> None:
    snapshot = Snapshot().next(_state(), 0)
    snapshot.capabilities("g", "a")["slots"].append(5)
    assert snapshot.capabilities("g", "a") == {"slots": [4]}


def test_missing_group_or_member_raises() -> None:
    snapshot = Snapshot().next(_state(), 0)
    for query in (snapshot.view, lambda group: snapshot.member(group, "a")):
        with pytest.raises(GroupNotCreated):
            query("gone")
    for query_member in (snapshot.member, snapshot.capabilities):
        with pytest.raises(MemberNotJoined):
            query_member("g", "c")


def test_changes_appear_only_in_next_snapshot() -> None:
    state = _state()
    first = Snapshot().next(state, 1)
    state.merge(GroupRegister("empty", 2), 1.0)
    state.merge(a_node(2, 0, Status.DEAD), 1.0)
    state.changed_groups.update(state.views.touched)
    second = first.next(state, 2)
    assert first.groups() == {"g", "empty"}
    assert set(first.view("g")) == {"a", "b"}
    assert second.groups() == {"g"}
    assert set(second.view("g")) == {"b"}
    assert [info.status for info in first.nodes()] == [Status.ALIVE, Status.ALIVE]
    assert [info.status for info in second.nodes()] == [Status.ALIVE, Status.DEAD]
    with pytest.raises(TypeError):
        first.view("g")["c"] = a_record("g", "c", 1)  # type: ignore[index]


def test_unchanged_maps_are_shared_between_snapshots() -> None:
    state = _state()
    first = Snapshot().next(state, 1)
    second = first.next(state, 2)
    assert second.views is first.views
    assert second.registers is first.registers


VIEWS = st.sampled_from([None, {}, {"a": a_record("g", "a", 1)}])


@given(st.lists(st.tuples(st.dictionaries(st.sampled_from("abcd"), VIEWS), st.booleans()), max_size=8))
def test_names_and_sizes_match_each_copy_whenever_they_are_first_read(steps) -> None:
    views, model, copies = ShardedViews(), {}, []
    for changes, is_read in steps:
        views = views.but(changes)
        model = {group: view for group, view in (model | changes).items() if view is not None}
        copies.append((views, model))
        if is_read:
            assert views.names() == model.keys()
    for views, model in copies:
        assert views.names() == model.keys()
        assert views.sizes() == {group: len(view) for group, view in model.items()}


def test_member_changes_do_not_rebuild_the_set_of_groups() -> None:
    state = _state()
    before = Snapshot().next(state, 0)
    state.changed_groups.add("g")
    after = before.next(state, 1)
    assert after.views is not before.views
    assert after.groups() is before.groups()


def test_snapshot_counts_its_groups_and_lists_members_with_their_capabilities():
    snapshot = Snapshot().next(_state(), 0)
    assert len(snapshot.views) == 2
    assert snapshot.members("g") == {"a": {"slots": [4]}, "b": None}


def test_node_and_member_show_the_node_id_in_hexadecimal():
    snapshot = Snapshot().next(_state(), 0)
    shown_id = f"node_id=bytes.fromhex('{an_id(2).hex()}')"
    assert repr(snapshot.nodes()[1]).startswith(f"NodeInfo({shown_id}, name='n2', ")
    assert f", {shown_id}, node_name='n2', " in repr(snapshot.member("g", "a"))
