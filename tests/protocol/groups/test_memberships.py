"""Memberships: what ends the join of this node's application, and what does not."""

from __future__ import annotations

from dataclasses import replace

import pytest

from gossipgroups.protocol.convergence.operations import Applied, Done, Operations, Refused
from gossipgroups.protocol.groups.memberships import answer_to, is_open_end, registers_to_take_out
from gossipgroups.protocol.groups.rules import Create, Join, Leave, LeaveAll
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import MAX_COUNTER, GroupRegister, PresenceRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.holder_checks import HolderChecks
from gossipgroups.protocol.swim.probe import Purpose
from tests.support.nodes import NOTHING, Quoted, Wire, a_node, a_presence, an_id, delayed_updates

ME, OTHER = 0, 1
OLD = replace(a_node(OTHER), protocols=0x11)
"""A node that cannot say which join a leave ends."""


class Side:
    """One node that has joined a group, and what it holds of it."""

    def __init__(self, *held: Register) -> None:
        self.state = State(an_id(ME), 100.0)
        self.own_ids = HolderChecks(lambda *probe: None, Purpose.DEFEND)
        others = HolderChecks(lambda *probe: None, Purpose.CHALLENGE)
        self.operations = Operations(self.state, self.learn, others, self.own_ids, delayed_updates(ME))
        for register in (a_node(ME), a_node(OTHER), GroupRegister("g", 1), *held):
            self.learn(register)
        self.join()

    def learn(self, register: Register, now: float = 0.0) -> None:
        self.state.merge(register, 0.0)

    def join(self) -> PresenceRegister:
        self.operations.submit(Join("g", "a", NOTHING))
        return self.run()

    def leave(self) -> None:
        self.operations.submit(Leave("g", "a"))
        self.operations.run(0.0)

    def run(self) -> PresenceRegister:
        self.operations.run(0.0)
        return self.state.replica.presences["g"]["a"]

    def hear(self, *registers: Register) -> None:
        """What another node has sent."""
        for register in registers:
            self.learn(register)
            if isinstance(register, PresenceRegister) and register.node_id == an_id(ME):
                self.operations.keeper.end_received(register, 0.0)
        self.operations.run(0.0)

    @property
    def is_member(self) -> bool:
        return "a" in self.state.views["g"]


@pytest.mark.parametrize(
    "outranking",
    [
        a_presence("g", "a", OTHER, clock=7, capabilities=None),
        a_presence("g", "a", 5, clock=7),
        a_presence("g", "a", 5, clock=7, epoch=3),
        GroupRegister("g", 2),
        GroupRegister("g", 3),
    ],
    ids=["a leave", "a presence of the dead", "a later epoch", "a deletion", "a new making"],
)
def test_whatever_outranks_a_join_without_knowing_of_it_the_member_stays(outranking: Register) -> None:
    side = Side()
    side.hear(outranking)
    assert side.state.views["g"]["a"].node_id == an_id(ME)


@pytest.mark.parametrize("first", [0, 1])
def test_the_end_and_the_leave_each_take_a_member_out(first: int) -> None:
    side = Side()
    side.hear(registers_to_take_out(side.run())[first])
    assert not side.is_member
    assert ("g", "a") not in side.state.memberships


def test_an_update_at_the_same_moment_does_not_hide_the_end() -> None:
    side = Side()
    end, leave = registers_to_take_out(side.run())
    side.learn(replace(side.run(), clock=leave.clock, capabilities=b"\x01"))
    side.hear(leave, end)
    assert not side.is_member


def test_the_end_of_an_earlier_join_does_not_reach_a_later_one() -> None:
    side = Side()
    first = registers_to_take_out(side.run())
    side.leave()
    for presence in list(side.state.replica.presences["g"].values()):
        side.state.forget(presence)  # as after a day
    side.join()
    side.hear(*first)
    assert side.is_member


def test_an_end_stands_until_the_node_of_the_member_has_answered_it() -> None:
    side = Side()
    end, _ = registers_to_take_out(side.run())
    assert is_open_end(end, a_node(ME))
    assert not is_open_end(end, a_node(ME, 0, Status.DEAD))
    side.hear(end)
    answer = side.state.replica.find(end)
    assert answer == answer_to(end)
    assert answer.rank > end.rank
    assert not is_open_end(answer_to(end), a_node(ME))
    later, _ = registers_to_take_out(a_presence("g", "a", ME, clock=9))
    assert later.rank > answer.rank


@pytest.mark.parametrize(("clock", "is_member"), [(1, True), (2, False), (3, True)])
def test_the_leave_of_an_old_node_counts_if_it_may_have_known(clock: int, is_member: bool) -> None:
    side = Side()
    side.learn(replace(OLD, incarnation=1))
    side.hear(a_presence("g", "a", OTHER, clock=clock, capabilities=None))
    assert side.is_member == is_member


def test_a_presence_that_comes_back_after_its_leave_was_forgotten_is_left_again() -> None:
    side = Side()
    joined = side.run()
    side.leave()
    for presence in list(side.state.replica.presences["g"].values()):
        side.state.forget(presence)
    side.hear(joined)
    assert not side.is_member
    left = side.state.replica.presences["g"]["a"]
    assert left.capabilities is None
    assert left.clock > joined.clock


@pytest.mark.parametrize("leave", [Leave("g", "a"), Leave("g", "a", own=True), LeaveAll("a")])
def test_who_leaves_while_another_has_taken_the_member_id_is_not_back_when_that_one_dies(
    leave: Leave | LeaveAll,
) -> None:
    side = Side()
    side.hear(a_presence("g", "a", OTHER, clock=7))
    side.operations.submit(leave)
    side.operations.run(0.0)
    side.learn(a_node(OTHER, 0, Status.DEAD))
    side.own_ids.answered(an_id(OTHER), False)
    side.operations.run(0.0)
    assert not side.is_member


def test_a_clock_that_is_used_up_in_one_group_leaves_the_others_usable() -> None:
    side = Side()
    side.hear(a_presence("g", "a", OTHER, clock=MAX_COUNTER - 1, capabilities=None))
    assert side.run().clock == MAX_COUNTER
    side.operations.submit(Join("h", "a", NOTHING, create=True))
    side.operations.run(0.0)
    assert side.state.replica.presences["h"]["a"].clock < MAX_COUNTER // 2


def test_a_group_that_is_made_again_for_one_member_has_the_others_of_its_node_too() -> None:
    side = Side()
    side.operations.submit(Join("g", "b", NOTHING))
    side.operations.run(0.0)
    side.hear(a_presence("g", "a", 5, clock=7, epoch=3))
    assert set(side.state.views["g"]) == {"a", "b"}


class RejectingWire(Wire):
    """Between two nodes a firewall rejects all datagrams; each reaches the others."""

    apart: tuple[Node, ...] = ()

    def _push(self, at: float, node: Node, datagram: bytes | None, address: Address) -> None:
        sender = self._at.get(address)
        if datagram is not None and not isinstance(datagram, Quoted) and {node, sender} == set(self.apart):
            assert sender is not None
            super()._push(at, sender, Quoted(datagram), node.state.own.address)
        else:
            super()._push(at, node, datagram, address)


def test_two_that_cannot_reach_each_other_do_not_take_a_member_id_over_and_over() -> None:
    wire = RejectingWire(5)
    assert wire.run_until(wire.agree, 10)
    one, other, third = wire.nodes[:3]
    wire.submit(third, Create("g"))
    assert wire.run_until(wire.agree, 10)
    wire.apart = (one, other)
    wire.run(10)
    for node in wire.apart:
        wire.submit(node, Join("g", "a", NOTHING))
    wire.run(2)
    assert third.state.views["g"]["a"].clock <= 3
    assert sum("g" in node.state.memberships.groups("a") for node in wire.apart) == 1


@pytest.mark.parametrize("is_alive", [True, False])
def test_a_join_is_not_done_while_another_node_that_has_taken_the_id_may_be_dead(is_alive: bool) -> None:
    side = Side()
    side.hear(a_presence("g", "a", OTHER, clock=7))
    side.operations.reported("g", converged=True)
    assert side.operations.outcomes == [Applied(1)]
    side.own_ids.answered(an_id(OTHER), is_alive)
    side.operations.run(0.0)
    assert side.is_member
    end = side.operations.outcomes[-1]
    assert isinstance(end, Refused) if is_alive else end == Done(1, converged=False)
