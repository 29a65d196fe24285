"""What an application has joined stays joined, until somebody who saw the join ends it."""

from __future__ import annotations

from typing import Any

import pytest

from gossipgroups.protocol.groups.rules import Command, Leave, Rules
from gossipgroups.protocol.registers import Register
from sims.invariants import Broken
from sims.invariants.durability import Kept
from sims.schedules import World, load, replay

JOIN = '{"do": "operate", "what": "join or create", "place": 0, "group": "red"}'
CRASH = '{"do": "fault", "what": "crash", "place": 0}'
ALONE = '{"do": "fault", "what": "start alone", "place": 0}'
WAIT = '{"do": "wait", "seconds": 2}'
LONG = '{"do": "wait", "seconds": 10}'
"""Until every operation is done, converged or not."""
CUT_OFF = '{"do": "partition", "sides": [[0]]}'


def operate(what: str, place: int, *, shared: bool = False) -> str:
    """A step, as JSON."""
    name = "true" if shared else "false"
    return (
        f'{{"do": "operate", "what": "{what}", "place": {place}, "group": "red", "shared": {name}, '
        '"apt": false}'
    )


def clear(place: int) -> str:
    """The node at a place takes out all members that it sees, as JSON."""
    return f'{{"do": "clear", "place": {place}, "group": "red", "at_home": false}}'


def run(*steps: str, seed: int = 1, sealed: bool = False) -> World:
    """Take these steps among three nodes that have met, and come to rest."""
    keys = "true" if sealed else "false"
    return replay(
        load(
            f'{{"seed": {seed}, "nodes": 3, "up": 3, "head_start": 2, "sealed": {keys}, '
            f'"steps": [{",".join(steps)}]}}'
        )
    )


def members(world: World) -> set[str]:
    """Who is in the group at rest, as all nodes hold."""
    views = {frozenset(process.node.state.views["red"]) for process in world.running.values()}
    assert len(views) == 1
    return set(views.pop())


# The protocol.


def test_an_old_leave_does_not_end_the_join_of_a_process_that_was_alone() -> None:
    world = run(JOIN, WAIT, operate("leave", 0), WAIT, CRASH, ALONE, JOIN, WAIT)
    assert members(world) == {"member-0"}


@pytest.mark.parametrize("seed", range(4))
def test_what_a_dead_process_has_joined_does_not_hide_the_join_of_the_next(seed: int) -> None:
    world = run(JOIN, WAIT, CRASH, ALONE, JOIN, WAIT, seed=seed)
    assert members(world) == {"member-0"}


@pytest.mark.parametrize("sealed", [False, True])
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_whatever_a_process_did_before_its_restart_its_new_join_is_kept(end: str, sealed: bool) -> None:
    others = (operate("join or create", place) for place in (1, 2))
    before = (JOIN, operate("update", 0), operate("update", 0), WAIT)
    restart = (f'{{"do": "fault", "what": "{end}", "place": 0}}', LONG, ALONE, JOIN, WAIT)
    world = run(*others, *before, *restart, *restart, sealed=sealed)
    assert members(world) == {"member-0", "member-1", "member-2"}


def test_an_empty_group_may_end_by_a_deletion_that_did_not_know_of_its_making() -> None:
    world = run(CUT_OFF, operate("create", 0), operate("create", 1), operate("delete", 1), LONG)
    assert all(process.node.state.replica.groups["red"].epoch == 2 for process in world.running.values())


def test_who_does_not_know_of_a_join_does_not_end_it_with_its_group() -> None:
    apart = (CUT_OFF, operate("join", 0), operate("delete", 1), LONG)
    world = run(operate("create", 1), WAIT, *apart)
    assert members(world) == {"member-0"}


def test_who_does_not_know_of_a_join_does_not_end_it_by_a_leave_under_the_same_member_id() -> None:
    join, leave = operate("join or create", 1, shared=True), operate("leave", 1, shared=True)
    world = run(operate("create", 1), WAIT, CUT_OFF, operate("join", 0, shared=True), join, leave, WAIT)
    assert members(world) == {"shared"}


@pytest.mark.parametrize("seed", range(4))
def test_an_update_does_not_undo_a_leave_by_another_who_saw_the_member(seed: int) -> None:
    world = run(JOIN, WAIT, clear(1), operate("update", 0), WAIT, seed=seed)
    assert members(world) == set()
    assert world.tally["member taken out by another"] == 1


def test_of_two_processes_that_have_joined_apart_one_is_there_and_the_other_is_told() -> None:
    joins = (operate("join or create", place, shared=True) for place in (0, 1))
    world = run(CUT_OFF, *joins, WAIT)
    assert members(world) == {"shared"}
    assert world.tally["member id of two processes"] == 1


# The check.


def test_who_is_not_told_that_another_has_its_member_id_is_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Kept, "reported", lambda *_: None)
    joins = (operate("join or create", place, shared=True) for place in (0, 1))
    with pytest.raises(Broken, match=r"^kept: one holder: .* shows shared in red .* was not told$"):
        run(CUT_OFF, *joins, LONG)


def test_who_is_there_after_its_leave_is_seen(monkeypatch: pytest.MonkeyPatch) -> None:
    rule = Rules.registers

    def broken(self: Rules, command: Command, *arguments: Any) -> list[Register]:
        return [] if isinstance(command, Leave) else rule(self, command, *arguments)

    monkeypatch.setattr(Rules, "registers", broken)
    with pytest.raises(
        Broken, match=r"^kept: leaves: .* shows member-0 in red, but the application of node-0"
    ):
        run(JOIN, WAIT, operate("leave", 0))
    with pytest.raises(Broken, match=r"^kept: leaves: .* but node-1:1000 saw the join of node-0:1000"):
        run(JOIN, WAIT, clear(1))


def test_of_a_leave_that_only_the_dead_know_nothing_is_asked() -> None:
    away = '{"do": "partition", "sides": [[1]]}'
    crash = '{"do": "fault", "what": "crash silent", "place": 1}'
    world = run(JOIN, WAIT, away, clear(1), crash, WAIT)
    assert members(world) == {"member-0"}
    assert world.tally["member taken out by another"] == 1
    assert world.tally["join owed at rest"] == 0
