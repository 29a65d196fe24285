"""A join stays in effect until a node that observed it removes the member."""

from typing import Any

import pytest

from gossipgroups.protocol.groups.rules import Command, Leave, Rules
from gossipgroups.protocol.registers import Register
from sims.invariants import Broken
from sims.invariants.durability import DurabilityCheck
from sims.schedules import World, load, replay

JOIN = '{"do": "operate", "what": "join or create", "place": 0, "group": "red"}'
CRASH = '{"do": "fault", "what": "crash", "place": 0}'
ALONE = '{"do": "fault", "what": "start alone", "place": 0}'
WAIT = '{"do": "wait", "seconds": 2}'
LONG = '{"do": "wait", "seconds": 10}'
"""Long enough for every operation to converge or reach its deadline."""
CUT_OFF = '{"do": "partition", "sides": [[0]]}'


def operate(operation: str, slot: int, *, shared: bool = False) -> str:
    """Return an operation step as JSON."""
    name = "true" if shared else "false"
    return (
        f'{{"do": "operate", "what": "{operation}", "place": {slot}, "group": "red", "shared": {name}, '
        '"apt": false}'
    )


def clear(slot: int) -> str:
    """Return a JSON step in which the node in `slot` removes all members that it sees."""
    return f'{{"do": "clear", "place": {slot}, "group": "red", "at_home": false}}'


def run(*steps: str, seed: int = 1, sealed: bool = False) -> World:
    """Run the steps on a three-node cluster and wait for convergence."""
    keys = "true" if sealed else "false"
    return replay(
        load(
            f'{{"seed": {seed}, "nodes": 3, "up": 3, "head_start": 2, "sealed": {keys}, '
            f'"steps": [{",".join(steps)}]}}'
        )
    )


def members(world: World) -> set[str]:
    """Return the group's members, asserting that all nodes agree."""
    views = {frozenset(process.node.state.views["red"]) for process in world.running.values()}
    assert len(views) == 1
    return set(views.pop())


# The protocol.


def test_stale_leave_does_not_cancel_join_after_isolated_restart() -> None:
    world = run(JOIN, WAIT, operate("leave", 0), WAIT, CRASH, ALONE, JOIN, WAIT)
    assert members(world) == {"member-0"}


@pytest.mark.parametrize("seed", range(4))
def test_record_from_before_a_crash_does_not_mask_new_join(seed: int) -> None:
    world = run(JOIN, WAIT, CRASH, ALONE, JOIN, WAIT, seed=seed)
    assert members(world) == {"member-0"}


@pytest.mark.long
@pytest.mark.parametrize("sealed", [False, True])
@pytest.mark.parametrize("end", ["crash", "stop"])
def test_join_after_restart_overrides_records_of_earlier_runs(end: str, sealed: bool) -> None:
    others = (operate("join or create", slot) for slot in (1, 2))
    before = (JOIN, operate("update", 0), operate("update", 0), WAIT)
    restart = (f'{{"do": "fault", "what": "{end}", "place": 0}}', LONG, ALONE, JOIN, WAIT)
    world = run(*others, *before, *restart, *restart, sealed=sealed)
    assert members(world) == {"member-0", "member-1", "member-2"}


def test_empty_group_can_be_removed_by_concurrent_deletion() -> None:
    world = run(CUT_OFF, operate("create", 0), operate("create", 1), operate("delete", 1), LONG)
    assert all(process.node.state.replica.groups["red"].epoch == 2 for process in world.running.values())


def test_join_survives_concurrent_group_deletion() -> None:
    apart = (CUT_OFF, operate("join", 0), operate("delete", 1), LONG)
    world = run(operate("create", 1), WAIT, *apart)
    assert members(world) == {"member-0"}


def test_join_survives_concurrent_leave_with_same_member_id() -> None:
    join, leave = operate("join or create", 1, shared=True), operate("leave", 1, shared=True)
    world = run(operate("create", 1), WAIT, CUT_OFF, operate("join", 0, shared=True), join, leave, WAIT)
    assert members(world) == {"shared"}


@pytest.mark.parametrize("seed", range(4))
def test_update_does_not_undo_removal_by_another_node(seed: int) -> None:
    world = run(JOIN, WAIT, clear(1), operate("update", 0), WAIT, seed=seed)
    assert members(world) == set()
    assert world.tally["member taken out by another"] == 1


def test_conflicting_joins_keep_one_owner_and_notify_the_loser() -> None:
    joins = (operate("join or create", slot, shared=True) for slot in (0, 1))
    world = run(CUT_OFF, *joins, WAIT)
    assert members(world) == {"shared"}
    assert world.tally["member id of two processes"] == 1


# The invariant checker.


def test_checker_detects_unreported_member_id_takeover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DurabilityCheck, "reported", lambda *_: None)
    joins = (operate("join or create", slot, shared=True) for slot in (0, 1))
    with pytest.raises(Broken, match=r"^kept: one holder: .* shows shared in red .* was not notified$"):
        run(CUT_OFF, *joins, LONG)


def test_checker_detects_member_present_after_leave(monkeypatch: pytest.MonkeyPatch) -> None:
    rule = Rules.registers

    def broken(self: Rules, command: Command, *arguments: Any) -> list[Register]:
        return [] if isinstance(command, Leave) else rule(self, command, *arguments)

    monkeypatch.setattr(Rules, "registers", broken)
    with pytest.raises(Broken, match=r"^kept: leaves: .* shows member-0 in red, but node-0:1000 left"):
        run(JOIN, WAIT, operate("leave", 0))
    with pytest.raises(Broken, match=r"^kept: leaves: .* but node-1:1000 observed the join by node-0:1000"):
        run(JOIN, WAIT, clear(1))


def test_checker_tolerates_lost_removal_that_only_dead_nodes_knew() -> None:
    away = '{"do": "partition", "sides": [[1]]}'
    crash = '{"do": "fault", "what": "crash silent", "place": 1}'
    world = run(JOIN, WAIT, away, clear(1), crash, WAIT)
    assert members(world) == {"member-0"}
    assert world.tally["member taken out by another"] == 1
    assert world.tally["join owed at rest"] == 0
