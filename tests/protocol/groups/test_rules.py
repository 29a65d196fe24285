"""Group epochs and commands: the registers that each command writes, or the error that it raises."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.errors import (
    GossipError,
    GroupAlreadyExists,
    GroupNotCreated,
    GroupNotEmpty,
    LimitExceeded,
    MemberAlreadyJoined,
    MemberNotJoined,
)
from gossipgroups.protocol.groups.epochs import epoch_of, exists, flipped
from gossipgroups.protocol.groups.memberships import Memberships, removal_registers
from gossipgroups.protocol.groups.replica import Replica
from gossipgroups.protocol.groups.rules import Command, Create, Delete, Join, Leave, Rules, Update
from gossipgroups.protocol.groups.view import Views
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.registers import (
    MAX_COUNTER,
    GroupRegister,
    MembershipRegister,
    NodeRegister,
    Register,
    decode_register,
)
from gossipgroups.protocol.status import Status
from tests.support.nodes import NOTHING, a_node, a_record, an_id, registers

ME = 0
OTHER = 1
ONE = b"\x01"


class Side:
    """One replica with its views and rules."""

    def __init__(self, *stored: Register) -> None:
        self.replica = Replica()
        self.views = Views(self.replica)
        self.rules = Rules(an_id(ME), self.replica, self.views, Memberships(an_id(ME)), lambda register: None)
        self.learn(a_node(ME), a_node(OTHER), *stored)

    def learn(self, *stored: Register) -> None:
        for register in stored:
            change = self.replica.merge(register)
            if change is not None:
                self.views.apply(change)

    def do(self, command: Command, *, took_over: bool = False) -> list[Register]:
        written = self.rules.registers(command, took_over)
        self.learn(*written)
        return written


EXISTS = GroupRegister("g", 1)
GONE = GroupRegister("g", 2)


def test_epoch_increases_and_is_odd_while_group_exists() -> None:
    side = Side()
    assert epoch_of(side.replica, "g") == 0
    for epoch in range(1, 7):
        register = flipped(side.replica, "g")
        assert register == GroupRegister("g", epoch)
        assert exists(register.epoch) == (epoch % 2 == 1)
        side.learn(register)


def test_concurrent_creations_merge() -> None:
    one, other = Side(), Side()
    one.learn(*other.do(Create("g")))
    other.learn(*Side().do(Create("g")))
    assert one.replica.groups == other.replica.groups == {"g": EXISTS}


def test_deletion_voids_a_concurrent_join() -> None:
    deleter, joiner = Side(EXISTS), Side(EXISTS)
    joined = joiner.do(Join("g", "a", NOTHING))
    deleter.learn(*joined, *Side(EXISTS).do(Delete("g")))
    assert deleter.views["g"] == {}
    deleter.do(Create("g"))
    assert deleter.views["g"] == {}
    assert deleter.do(Join("g", "a", ONE))[0] == a_record("g", "a", ME, clock=2, epoch=3, capabilities=ONE)


@pytest.mark.parametrize(
    ("stored", "command", "written"),
    [
        ([], Create("g"), [EXISTS]),
        ([GONE], Create("g"), [GroupRegister("g", 3)]),
        ([EXISTS], Delete("g"), [GONE]),
        ([EXISTS], Join("g", "a", NOTHING), [a_record("g", "a", ME)]),
        ([], Join("g", "a", NOTHING, create=True), [EXISTS, a_record("g", "a", ME)]),
        ([EXISTS], Join("g", "a", NOTHING, create=True), [a_record("g", "a", ME)]),
        (
            [GONE],
            Join("g", "a", NOTHING, create=True),
            [GroupRegister("g", 3), a_record("g", "a", ME, epoch=3)],
        ),
        (
            [EXISTS, a_record("g", "a", OTHER, clock=4, capabilities=None)],
            Join("g", "a", ONE),
            [a_record("g", "a", ME, clock=5, capabilities=ONE)],
        ),
        (
            [EXISTS, a_record("g", "a", ME, clock=2)],
            Leave("g", "a"),
            [a_record("g", "a", ME, clock=3, capabilities=None)],
        ),
        (
            [EXISTS, a_record("g", "a", OTHER, clock=2)],
            Leave("g", "a"),
            list(removal_registers(a_record("g", "a", OTHER, clock=2))),
        ),
        (
            [EXISTS, a_record("g", "a", ME)],
            Update("g", "a", ONE),
            [a_record("g", "a", ME, clock=2, capabilities=ONE)],
        ),
        (
            [EXISTS, a_record("g", "a", OTHER, clock=3), a_node(OTHER, 0, Status.DEAD)],
            Join("g", "a", NOTHING),
            [a_record("g", "a", ME, clock=4)],
        ),
    ],
)
def test_operation_writes_expected_registers(
    stored: list[Register], command: Command, written: list[Register]
) -> None:
    assert Side(*stored).do(command) == written


@pytest.mark.parametrize(
    ("stored", "command", "error"),
    [
        ([EXISTS], Create("g"), GroupAlreadyExists),
        ([], Delete("g"), GroupNotCreated),
        ([GONE], Delete("g"), GroupNotCreated),
        ([EXISTS, a_record("g", "a", OTHER)], Delete("g"), GroupNotEmpty),
        ([], Join("g", "a", NOTHING), GroupNotCreated),
        ([GONE], Join("g", "a", NOTHING), GroupNotCreated),
        ([EXISTS, a_record("g", "a", ME)], Join("g", "a", NOTHING), MemberAlreadyJoined),
        ([EXISTS, a_record("g", "a", OTHER)], Join("g", "a", NOTHING, create=True), MemberAlreadyJoined),
        ([], Leave("g", "a"), GroupNotCreated),
        ([EXISTS], Leave("g", "a"), MemberNotJoined),
        ([EXISTS, a_record("g", "a", ME, capabilities=None)], Leave("g", "a"), MemberNotJoined),
        ([], Update("g", "a", ONE), GroupNotCreated),
        ([EXISTS], Update("g", "a", ONE), MemberNotJoined),
        ([EXISTS, a_record("g", "a", OTHER)], Update("g", "a", ONE), MemberNotJoined),
    ],
)
def test_invalid_operation_is_rejected(
    stored: list[Register], command: Command, error: type[GossipError]
) -> None:
    side = Side(*stored)
    before = set(side.replica.by_hash)
    with pytest.raises(error):
        side.rules.registers(command)
    assert set(side.replica.by_hash) == before


@pytest.mark.parametrize(
    ("stored", "command", "advice"),
    [
        ([EXISTS], Leave("g", "a"), "nothing to remove; .* its node is down"),
        ([EXISTS], Leave("g", "a", own=True), "nothing to leave"),
        ([EXISTS], Update("g", "a", ONE), "join it before updating"),
        ([], Update("g", "a", ONE), "join it with create=True"),
        ([], Leave("g", "a"), "nothing to leave"),
        ([], Delete("g"), "nothing to delete"),
    ],
)
def test_advice_fits_the_operation(stored, command, advice):
    with pytest.raises(GossipError, match=advice):
        Side(*stored).rules.registers(command)


def test_group_not_empty_error_reports_member_count() -> None:
    side = Side(EXISTS, a_record("g", "a", OTHER), a_record("g", "b", ME))
    with pytest.raises(GroupNotEmpty, match="2 member") as caught:
        side.rules.registers(Delete("g"))
    assert caught.value.members == 2


def test_join_adopts_later_epoch_from_existing_record() -> None:
    side = Side(EXISTS, a_record("g", "a", OTHER, clock=5, epoch=3))
    written = side.do(Join("g", "a", ONE), took_over=True)
    assert written == [GroupRegister("g", 3), a_record("g", "a", ME, clock=6, epoch=3, capabilities=ONE)]
    assert side.views["g"] == {"a": written[1]}


def test_member_id_conflicts_only_with_an_owner_on_another_live_node() -> None:
    join = Join("g", "a", NOTHING)
    stored = a_record("g", "a", OTHER)
    assert Side(EXISTS, stored).rules.holder(join) == an_id(OTHER)
    assert Side(EXISTS).rules.holder(join) is None
    assert Side(EXISTS, a_record("g", "a", ME)).rules.holder(join) is None
    assert Side(EXISTS, stored, a_node(OTHER, 0, Status.DEAD)).rules.holder(join) is None
    assert Side(EXISTS, stored).rules.holder(Leave("g", "a")) is None


def test_member_id_is_taken_over_from_dead_owner() -> None:
    side = Side(EXISTS, a_record("g", "a", OTHER, clock=6))
    assert side.do(Join("g", "a", ONE), took_over=True) == [a_record("g", "a", ME, clock=7, capabilities=ONE)]
    assert side.views["g"]["a"].node_id == an_id(ME)


commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(Create, st.just("g")),
    st.builds(Delete, st.just("g")),
    st.builds(Join, st.just("g"), st.just("a"), st.just(ONE), st.booleans()),
    st.builds(Leave, st.just("g"), st.just("a")),
    st.builds(Update, st.just("g"), st.just("a"), st.just(NOTHING)),
)


@given(st.lists(registers, max_size=8), st.lists(st.tuples(commands, st.booleans()), max_size=12))
def test_accepted_operation_takes_effect_immediately_in_any_state(
    stored: list[Register], steps: list[tuple[Command, bool]]
) -> None:
    side = Side(*stored)
    side.learn(a_node(ME, 9))
    for command, took_over in steps:
        try:
            written = side.do(command, took_over=took_over)
        except GossipError:
            continue
        assert all(side.replica.find(register) is register for register in written)
        assert all(decode_register(register.packed) == register for register in written)
        epoch = epoch_of(side.replica, "g")
        match command:
            case Create():
                assert exists(epoch)
            case Delete():
                assert not exists(epoch)
            case Join() | Update():
                assert side.views["g"]["a"].node_id == an_id(ME)
                assert side.views["g"]["a"].capabilities == command.capabilities
            case Leave():
                assert "a" not in side.views["g"]


@pytest.mark.parametrize(
    ("stored", "command"),
    [
        ([GroupRegister("g", MAX_COUNTER)], Delete("g")),
        ([EXISTS, a_record("g", "a", ME, clock=MAX_COUNTER, capabilities=None)], Join("g", "a", ONE)),
        ([EXISTS, a_record("g", "a", OTHER, clock=MAX_COUNTER)], Leave("g", "a")),
    ],
)
def test_counter_overflow_is_rejected(stored: list[Register], command: Command) -> None:
    with pytest.raises(LimitExceeded):
        Side(*stored).rules.registers(command)


def test_own_leave_of_a_remote_member_is_refused():
    side = Side(EXISTS, a_record("g", "a", OTHER))
    with pytest.raises(MemberNotJoined):
        side.do(Leave("g", "a", own=True))


@pytest.mark.parametrize(("host", "is_in_this_process"), [(ME, True), (OTHER, False)])
def test_refused_join_tells_whether_the_holder_is_in_this_process(host, is_in_this_process):
    holder = NodeId(b"holder" + an_id(ME)[-2:])  # an id ends with the port of its process's listener
    side = Side(
        EXISTS,
        NodeRegister(holder, 0, Status.ALIVE, Address(a_node(host).address.host, 9000), "holder"),
        MembershipRegister("g", "a", 1, holder, 1, NOTHING),
    )
    with pytest.raises(MemberAlreadyJoined) as error:
        side.do(Join("g", "a", NOTHING))
    assert ("another coordinator in this process" in str(error.value)) is is_in_this_process
