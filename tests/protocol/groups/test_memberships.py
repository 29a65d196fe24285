"""Which remote changes remove a local member from its group, and which do not."""

from dataclasses import replace

import pytest

from gossipgroups.protocol.convergence.operations import Applied, Done, Operations, Refused
from gossipgroups.protocol.groups.memberships import (
    acknowledge_removal,
    is_pending_removal,
    removal_registers,
)
from gossipgroups.protocol.groups.rules import Create, Join, Leave, LeaveAll
from gossipgroups.protocol.ids import Address
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import MAX_COUNTER, GroupRegister, MembershipRegister, Register
from gossipgroups.protocol.state import State
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.swim.holder_checks import HolderChecks
from gossipgroups.protocol.swim.probe import Purpose
from tests.support.nodes import NOTHING, Quoted, Wire, a_node, a_record, an_id, delayed_updates

ME, OTHER = 0, 1


class Side:
    """The state of one node that has joined a group."""

    def __init__(self, *stored: Register) -> None:
        self.state = State(an_id(ME), 100.0)
        self.own_ids = HolderChecks(lambda *probe: None, Purpose.DEFEND)
        others = HolderChecks(lambda *probe: None, Purpose.CHALLENGE)
        self.operations = Operations(self.state, self.learn, others, self.own_ids, delayed_updates(ME))
        for register in (a_node(ME), a_node(OTHER), GroupRegister("g", 1), *stored):
            self.learn(register)
        self.join()

    def learn(self, register: Register, now: float = 0.0) -> None:
        self.state.merge(register, 0.0)

    def join(self) -> MembershipRegister:
        self.operations.submit(Join("g", "a", NOTHING))
        return self.run()

    def leave(self) -> None:
        self.operations.submit(Leave("g", "a"))
        self.operations.run(0.0)

    def run(self) -> MembershipRegister:
        self.operations.run(0.0)
        return self.state.replica.records["g"]["a"]

    def receive(self, *registers: Register) -> None:
        """Merge registers as if another node had sent them."""
        for register in registers:
            self.learn(register)
            if isinstance(register, MembershipRegister) and register.node_id == an_id(ME):
                self.operations.keeper.removal_received(register, 0.0)
        self.operations.run(0.0)

    @property
    def is_member(self) -> bool:
        return "a" in self.state.views["g"]


@pytest.mark.parametrize(
    "outranking",
    [
        a_record("g", "a", OTHER, clock=7, capabilities=None),
        a_record("g", "a", 5, clock=7),
        a_record("g", "a", 5, clock=7, epoch=3),
        GroupRegister("g", 2),
        GroupRegister("g", 3),
    ],
    ids=["leave", "record of dead node", "later epoch", "deletion", "re-creation"],
)
def test_join_survives_higher_ranked_concurrent_register(outranking: Register) -> None:
    side = Side()
    side.receive(outranking)
    assert side.state.views["g"]["a"].node_id == an_id(ME)


@pytest.mark.parametrize("first", [0, 1])
def test_either_removal_marker_or_leave_record_removes_member(first: int) -> None:
    side = Side()
    side.receive(removal_registers(side.run())[first])
    assert not side.is_member
    assert ("g", "a") not in side.state.memberships


def test_concurrent_update_does_not_mask_removal_marker() -> None:
    side = Side()
    end, leave = removal_registers(side.run())
    side.learn(replace(side.run(), clock=leave.clock, capabilities=b"\x01"))
    side.receive(leave, end)
    assert not side.is_member


def test_removal_marker_does_not_affect_later_join() -> None:
    side = Side()
    first = removal_registers(side.run())
    side.leave()
    for record in list(side.state.replica.records["g"].values()):
        side.state.forget(record)  # as if the tombstone had expired
    side.join()
    side.receive(*first)
    assert side.is_member


def test_removal_stays_pending_until_owner_acknowledges_it() -> None:
    side = Side()
    end, _ = removal_registers(side.run())
    assert is_pending_removal(end, a_node(ME))
    assert not is_pending_removal(end, a_node(ME, 0, Status.DEAD))
    side.receive(end)
    ack = side.state.replica.find(end)
    assert ack == acknowledge_removal(end)
    assert ack.rank > end.rank
    assert not is_pending_removal(acknowledge_removal(end), a_node(ME))
    later, _ = removal_registers(a_record("g", "a", ME, clock=9))
    assert later.rank > ack.rank


def test_record_resurrected_after_tombstone_expiry_is_removed_again() -> None:
    side = Side()
    joined = side.run()
    side.leave()
    for record in list(side.state.replica.records["g"].values()):
        side.state.forget(record)
    side.receive(joined)
    assert not side.is_member
    left = side.state.replica.records["g"]["a"]
    assert left.capabilities is None
    assert left.clock > joined.clock


@pytest.mark.parametrize("leave", [Leave("g", "a"), Leave("g", "a", own=True), LeaveAll("a")])
def test_leave_during_takeover_persists_after_new_owner_dies(
    leave: Leave | LeaveAll,
) -> None:
    side = Side()
    side.receive(a_record("g", "a", OTHER, clock=7))
    side.operations.submit(leave)
    side.operations.run(0.0)
    side.learn(a_node(OTHER, 0, Status.DEAD))
    side.own_ids.answered(an_id(OTHER), False)
    side.operations.run(0.0)
    assert not side.is_member


def test_logical_clock_overflow_does_not_affect_other_groups() -> None:
    side = Side()
    side.receive(a_record("g", "a", OTHER, clock=MAX_COUNTER - 1, capabilities=None))
    assert side.run().clock == MAX_COUNTER
    side.operations.submit(Join("h", "a", NOTHING, create=True))
    side.operations.run(0.0)
    assert side.state.replica.records["h"]["a"].clock < MAX_COUNTER // 2


def test_recreating_group_restores_all_local_members() -> None:
    side = Side()
    side.operations.submit(Join("g", "b", NOTHING))
    side.operations.run(0.0)
    side.receive(a_record("g", "a", 5, clock=7, epoch=3))
    assert set(side.state.views["g"]) == {"a", "b"}


class RejectingWire(Wire):
    """A network in which a firewall rejects all datagrams between two of the nodes."""

    apart: tuple[Node, ...] = ()

    def _push(self, at: float, node: Node, datagram: bytes | None, address: Address) -> None:
        sender = self._at.get(address)
        if datagram is not None and not isinstance(datagram, Quoted) and {node, sender} == set(self.apart):
            assert sender is not None
            super()._push(at, sender, Quoted(datagram), node.state.own.address)
        else:
            super()._push(at, node, datagram, address)


@pytest.mark.long
def test_member_id_does_not_flap_between_mutually_unreachable_nodes() -> None:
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
    assert sum(("g", "a") in node.state.memberships for node in wire.apart) == 1


@pytest.mark.parametrize("is_alive", [True, False])
def test_join_waits_for_liveness_check_of_competing_owner(is_alive: bool) -> None:
    side = Side()
    side.receive(a_record("g", "a", OTHER, clock=7))
    side.operations.reported("g", converged=True)
    assert side.operations.outcomes == [Applied(1)]
    side.own_ids.answered(an_id(OTHER), is_alive)
    side.operations.run(0.0)
    assert side.is_member
    end = side.operations.outcomes[-1]
    assert isinstance(end, Refused) if is_alive else end == Done(1, converged=False)
