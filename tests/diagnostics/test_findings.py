"""What `gossipgroups check` makes of what it has seen. Nothing here sends anything."""

from __future__ import annotations

import errno
import math
import random
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import assume, given
from hypothesis import strategies as st

from gossipgroups.config import FILLED_BYTES, Config
from gossipgroups.diagnostics.cluster import View, judge_lost, judge_views
from gossipgroups.diagnostics.contacts import Asker, Contact, Tcp, Trouble, judge_contact
from gossipgroups.diagnostics.findings import Cause, Finding, Level
from gossipgroups.diagnostics.machine import Machine, judge_machine
from gossipgroups.diagnostics.questions import Answer, Ask, Question, Questions
from gossipgroups.diagnostics.running import Running, judge_running, judge_silent, judge_told
from gossipgroups.diagnostics.start import Start, judge_start
from gossipgroups.protocol.ids import Address, NodeId
from gossipgroups.protocol.keys import Key, KeyRing
from gossipgroups.protocol.node import Node
from gossipgroups.protocol.registers import NodeRegister
from gossipgroups.protocol.snapshot import Snapshot
from gossipgroups.protocol.status import Status
from gossipgroups.protocol.wire.seal import make_seal
from gossipgroups.runtime.drop_log import SAID

HERE, SEED, IPV6 = Address("192.0.2.1", 7946), Address("192.0.2.2", 7946), Address("2001:db8::1", 7946)
ANY = Address("0.0.0.0", 7946)
ME, OTHER = NodeId(b"\xa1" * 8), NodeId(b"\xb2" * 8)
ONE, TWO = Key(b"1" * 32), Key(b"2" * 32)
ASKER = Asker(cluster="blue", key_ids=(ONE.id,), slow=0.5)


def causes(findings: Any, level: Level = Level.WRONG) -> list[Cause]:
    return [each.cause for each in findings if each.level is level]


def answer(ask: Ask = Ask.OURS, **values: Any) -> dict[Ask, Answer]:
    return {ask: Answer(Question(ask, SEED), **{"seconds": 0.001, "node_id": OTHER, **values})}


# The questions, to real nodes.


def asked(ring: KeyRing | None, cluster: str, theirs: KeyRing | None) -> set[Ask]:
    """Put all questions of a node of cluster "blue" to another node. Returns which it has answered."""
    chance = random.Random(1)
    questions = Questions("blue", ring, chance, chance.randbytes)
    seal = make_seal(cluster, theirs, chance.randbytes)
    node = Node(name="s", address=SEED, seal=seal, config=Config.lan(), random=chance, now=100.0)
    answered = set()
    for ask in (Ask.OURS, *questions.ways()):
        for datagram in questions.make(Question(ask, SEED), 1.0):
            node.receive(datagram, HERE, 101.0)
    for datagram, address in node.datagrams(101.0):
        assert address == HERE
        for each in questions.read(datagram, 1.5):
            assert (each.seconds, each.node_id, each.is_own) == (0.5, node.node_id, False)
            assert each.question is not None
            answered.add(each.question.ask)
    return answered


@pytest.mark.parametrize(
    ("ring", "cluster", "theirs", "answered"),
    [
        (None, "blue", None, {Ask.OURS, Ask.ANY_CLUSTER}),
        (None, "red", None, {Ask.ANY_CLUSTER}),
        (None, "blue", KeyRing([ONE]), set()),
        (KeyRing([ONE]), "blue", KeyRing([ONE]), {Ask.OURS, Ask.ANY_CLUSTER}),
        (KeyRing([ONE]), "red", KeyRing([ONE]), {Ask.ANY_CLUSTER}),
        (KeyRing([ONE]), "blue", KeyRing([TWO]), set()),
        (KeyRing([ONE]), "blue", None, {Ask.NO_KEYS}),
        (KeyRing([ONE]), "red", None, {Ask.NO_KEYS}),
        (KeyRing([ONE, TWO]), "blue", KeyRing([TWO]), {Ask.OTHER_KEYS}),
    ],
)
def test_each_question_is_answered_by_whom_it_is_for(
    ring: KeyRing | None, cluster: str, theirs: KeyRing | None, answered: set[Ask]
) -> None:
    assert asked(ring, cluster, theirs) == answered


def test_an_answer_with_an_unknown_key_is_one() -> None:
    chance = random.Random(1)
    seal = make_seal("blue", KeyRing([TWO, ONE]), chance.randbytes)
    node = Node(name="s", address=SEED, seal=seal, config=Config.lan(), random=chance, now=100.0)
    questions = Questions("blue", KeyRing([ONE]), chance, chance.randbytes)
    [question] = questions.make(Question(Ask.OURS, SEED), 1.0)
    assert node.receive(question, HERE, 101.0) is None
    [(datagram, _)] = node.datagrams(101.0)
    assert questions.read(datagram, 1.5) == [Answer(None, key_id=TWO.id)]


@given(st.integers(0, FILLED_BYTES), st.booleans())
def test_a_question_has_the_size_that_is_asked_for(size: int, has_keys: bool) -> None:
    chance = random.Random(1)
    questions = Questions("blue", KeyRing([ONE]) if has_keys else None, chance, chance.randbytes)
    [datagram] = questions.make(Question(Ask.OURS, SEED, size), 1.0)
    [smallest] = questions.make(Question(Ask.OURS, SEED), 1.0)
    assert len(datagram) <= max(size, len(smallest))
    assert len(datagram) > size - 16 or size < 256
    [own] = questions.read(datagram, 1.0)
    assert own.is_own, "it has come back"


# What answers mean.


@pytest.mark.parametrize(
    ("contact", "cause", "words"),
    [
        ({"answers": answer(Ask.ANY_CLUSTER)}, Cause.CLUSTER, "another cluster than 'blue'"),
        ({"answers": answer(Ask.NO_KEYS)}, Cause.KEYS, "has no keys"),
        (
            {"answers": answer(Ask.OTHER_KEYS, key_id=TWO.id)},
            Cause.KEYS,
            f"has key {TWO.id}, but not {ONE.id}",
        ),
        ({"unread_key": TWO.id}, Cause.KEYS, f"answers with key {TWO.id}"),
        ({"trouble": Trouble.CLOSED, "reporter": SEED.host}, Cause.CLOSED, "nobody listens at UDP port 7946"),
        ({"trouble": Trouble.CLOSED, "reporter": "192.0.2.9"}, Cause.FIREWALL, "rejected by 192.0.2.9"),
        ({"trouble": Trouble.FORBIDDEN, "reporter": SEED.host}, Cause.FIREWALL, "rejects the datagrams at"),
        ({"trouble": Trouble.FORBIDDEN_HERE}, Cause.FIREWALL, "own firewall"),
        ({"trouble": Trouble.NO_ROUTE}, Cause.ROUTE, "no route from here to 192.0.2.2"),
        ({"trouble": Trouble.NO_ROUTE, "address": IPV6}, Cause.FAMILY, "no IPv6 route"),
        ({"trouble": Trouble.NO_HOST}, Cause.HOST, "no host answers at 192.0.2.2"),
        ({"tcp": Tcp.UNREACHABLE}, Cause.HOST, "no host answers at 192.0.2.2"),
        ({"tcp": Tcp.REFUSED}, Cause.KEYS, f"other keys than {ONE.id}"),
        ({"tcp": Tcp.ACCEPTED}, Cause.KEYS, f"other keys than {ONE.id}"),
        ({"tcp": Tcp.SILENT}, Cause.FIREWALL, "neither by UDP nor by TCP"),
        ({"answers": answer(), "lost": 0.3}, Cause.LOSS, "30%"),
        ({"answers": answer(), "takes_full": False, "largest_whole": 972}, Cause.MTU, "fragments get lost"),
        ({"answers": answer(), "largest_whole": 972}, Cause.MTU, "only 1000"),
    ],
)
def test_each_cause_is_named(contact: dict[str, Any], cause: Cause, words: str) -> None:
    findings = list(judge_contact("seed one", Contact(**{"address": SEED, **contact}), ASKER))
    [wrong] = [each for each in findings if each.level is Level.WRONG]
    assert wrong.cause is cause
    assert words in wrong.text
    assert "seed one" in wrong.text


def test_without_keys_the_first_guess_is_that_they_are_missing_here() -> None:
    silent = Contact(address=SEED, tcp=Tcp.REFUSED)
    [finding] = judge_contact("seed one", silent, Asker(cluster="blue"))
    assert "name its key file with --keys" in finding.text
    assert Cause.FIREWALL in finding.or_else


def test_a_node_that_was_in_the_cluster_is_not_said_to_have_other_keys() -> None:
    silent = Contact(address=SEED, tcp=Tcp.REFUSED)
    [finding] = judge_contact("seed one", silent, Asker(cluster="blue"), is_known=True)
    assert finding.cause is Cause.HANGS
    assert "firewall drops UDP" in finding.text


def test_a_slow_answer_is_noted() -> None:
    findings = list(judge_contact("s", Contact(address=SEED, answers=answer(seconds=0.7)), ASKER))
    assert (causes(findings), causes(findings, Level.NOTE)) == ([], [Cause.SLOW])


contacts = st.builds(
    Contact,
    address=st.sampled_from([SEED, IPV6]),
    answers=st.dictionaries(st.sampled_from(Ask), st.builds(Answer, st.none(), node_id=st.just(OTHER))),
    unread_key=st.sampled_from(["", TWO.id]),
    trouble=st.none() | st.sampled_from(Trouble),
    reporter=st.sampled_from(["", SEED.host, "192.0.2.9"]),
    tcp=st.none() | st.sampled_from(Tcp),
    lost=st.floats(0, 1),
    takes_full=st.booleans(),
    largest_whole=st.just(math.inf) | st.integers(0, FILLED_BYTES),
)


@given(contacts, st.sampled_from([ASKER, Asker(cluster="blue")]))
def test_whoever_does_not_answer_has_one_cause(contact: Contact, asker: Asker) -> None:
    assume(asker.key_ids or Ask.OTHER_KEYS not in contact.answers)
    findings = list(judge_contact("s", contact, asker))
    if Ask.OURS in contact.answers:
        assert findings[0].level is Level.GOOD
    else:
        assert len(findings) == len(causes(findings)) == 1
    for finding in (*findings, *judge_lost("s", contact, asker), judge_told(contact, None, is_here=False)):
        assert finding.text.isprintable()
        assert finding.cause not in finding.or_else


@pytest.mark.parametrize(
    ("contact", "level", "cause"),
    [
        ({"trouble": Trouble.CLOSED}, Level.NOTE, Cause.CLOSED),
        ({"answers": answer(Ask.ANY_CLUSTER)}, Level.NOTE, Cause.CLUSTER),
        ({"tcp": Tcp.REFUSED}, Level.WRONG, Cause.HANGS),
        ({"tcp": Tcp.SILENT}, Level.WRONG, Cause.FIREWALL),
    ],
)
def test_why_a_member_is_lost(contact: dict[str, Any], level: Level, cause: Cause) -> None:
    [finding] = judge_lost("node 'm'", Contact(address=SEED, **contact), ASKER)
    assert (finding.level, finding.cause) == (level, cause)


def test_a_member_that_answers_again_is_not_mentioned() -> None:
    assert not list(judge_lost("node 'm'", Contact(address=SEED, answers=answer()), ASKER))


# The address that others are told.


@pytest.mark.parametrize(
    ("contact", "is_here", "level", "cause"),
    [
        ({"answers": answer(is_own=True)}, True, Level.GOOD, Cause.ADVERTISE),
        ({"answers": answer(node_id=ME)}, False, Level.GOOD, Cause.ADVERTISE),
        ({"answers": answer()}, False, Level.WRONG, Cause.ADVERTISE),
        ({"trouble": Trouble.CLOSED}, True, Level.WRONG, Cause.ADVERTISE),
        ({"trouble": Trouble.CLOSED}, False, Level.NOTE, Cause.ADVERTISE),
        ({"trouble": Trouble.NO_ROUTE}, False, Level.WRONG, Cause.ADVERTISE),
        ({}, True, Level.WRONG, Cause.FIREWALL),
        ({}, False, Level.NOTE, Cause.ADVERTISE),
    ],
)
def test_whether_an_address_leads_here(
    contact: dict[str, Any], is_here: bool, level: Level, cause: Cause
) -> None:
    finding = judge_told(Contact(address=HERE, **contact), ME.hex(), is_here=is_here)
    assert (finding.level, finding.cause) == (level, cause)


# The node that runs here.

WELL: dict[str, Any] = {
    "phase": "running",
    "bind": "0.0.0.0:7946",
    "reachable": True,
    "stalls": 3,
    "unsent": 0,
    "late": 0,
    "over_limit": {},
    "dropped": [],
}


def row(node_id: NodeId, **values: Any) -> dict[str, Any]:
    return {
        "node_id": node_id.hex(),
        "name": "m",
        "address": str(SEED),
        "status": "alive",
        "live": True,
        "key_ids": [],
        "status_seconds": 60.0,
        "round_trip_seconds": 0.001,
        **values,
    }


def running(*rows: dict[str, Any], **state: Any) -> Running:
    return Running(
        name="n",
        node_id=ME.hex(),
        address=str(HERE),
        state=WELL | state,
        nodes=[row(ME, address=str(HERE)), *rows],
        seconds=100.0,
    )


def dropped(reason: str, count: int = 1, seconds: float = 1.0) -> dict[str, Any]:
    return {
        "reason": reason,
        "count": count,
        "source": str(SEED),
        "seconds": seconds,
        "meaning": SAID.get(reason),
    }


@pytest.mark.parametrize(
    ("node", "found"),
    [
        (running(row(OTHER)), []),
        (running(row(OTHER, round_trip_seconds=None)), [Cause.ADVERTISE]),
        (running(row(OTHER, round_trip_seconds=None, status_seconds=1.0)), []),
        (running(phase="starting"), [Cause.NOBODY]),
        (running(reachable=False), [Cause.ADVERTISE]),
        (running(over_limit={"groups": 7}), [Cause.LIMIT]),
        (running(dropped=[dropped("unknown key")]), [Cause.KEYS]),
        (running(dropped=[dropped("unknown key", seconds=3600.0)]), []),
        (running(dropped=[dropped("version")]), [Cause.VERSION]),
        (running(dropped=[dropped("elsewhere", 3)]), []),
        (running(dropped=[dropped("elsewhere", 30)]), [Cause.ADVERTISE]),
        (running(dropped=[dropped("for another", 1000)]), []),
    ],
)
def test_what_a_running_node_says(node: Running, found: list[Cause]) -> None:
    assert causes(judge_running(node)) == found


@pytest.mark.parametrize(
    ("state", "found"),
    [
        ({"unsent": 1}, [Cause.FIREWALL]),
        ({"stalls": 11}, [Cause.SLOW]),
        ({"late": 1}, [Cause.SLOW]),
        ({"dropped": [dropped("cluster or checksum")]}, [Cause.CLUSTER]),
    ],
)
def test_what_is_only_noted_of_it(state: dict[str, Any], found: list[Cause]) -> None:
    findings = list(judge_running(running(**state)))
    assert (causes(findings), causes(findings, Level.NOTE)) == ([], found)


@pytest.mark.parametrize(("heard", "found"), [(9.0, []), (11.0, [Cause.KEYS]), (None, [Cause.KEYS])])
def test_what_was_put_right_is_not_wrong(heard: float | None, found: list[Cause]) -> None:
    node = running(row(OTHER, heard_seconds=heard), dropped=[dropped("unknown key", seconds=10.0)])
    assert causes(judge_running(node)) == found


def test_each_reason_that_the_log_explains_has_a_cause() -> None:
    node = running(dropped=[dropped(reason, 100) for reason in SAID])
    findings = list(judge_running(node))
    assert len(causes(findings) + causes(findings, Level.NOTE)) == len(SAID)


def test_which_members_are_lost() -> None:
    gone: dict[str, Any] = {"status": "dead", "live": False}
    lost = running(
        row(OTHER, **gone),
        row(OTHER, address="192.0.2.3:1", **gone | {"status": "left"}),
        row(OTHER, address="192.0.2.4:1", status_seconds=9999.0, **gone),
        row(OTHER, address="[2001:db8::1]:7946", **gone),
        row(OTHER, address="192.0.2.5:1", **gone),
        row(OTHER, address="192.0.2.5:1"),  # another process has the port now
    ).lost()
    assert list(lost) == [SEED, IPV6]
    assert lost[SEED] == "node 'm' (192.0.2.2:7946, dead for 60 s)"


def test_which_addresses_are_known() -> None:
    left = row(OTHER, address="192.0.2.3:1", status="left", live=False)
    node = running(row(OTHER), row(OTHER, address=str(IPV6), status="dead", live=False), left)
    assert node.knows(SEED)
    assert node.knows(IPV6)
    assert not node.knows(Address("192.0.2.3", 1)), "it may have been started again with keys"


def test_a_process_that_hangs_is_named() -> None:
    [finding] = judge_silent([4711], 2.0)
    assert (finding.cause, "process 4711" in finding.text) == (Cause.HANGS, True)


# The start of a node.


def start(**values: Any) -> Start:
    return Start(
        **{
            "wanted": ANY,
            "bind": ANY,
            "seeds": {"one:7946": (SEED,)},
            "key_ids": (ONE.id,),
            "cluster": "default",
            **values,
        }
    )


@pytest.mark.parametrize(
    ("values", "cause", "words"),
    [
        ({"error": errno.EADDRINUSE}, Cause.BIND, "UDP port 7946 is in use"),
        ({"error": errno.EADDRNOTAVAIL}, Cause.BIND, "does not have the address"),
        ({"error": errno.EACCES}, Cause.BIND, "may not bind"),
        ({"error": errno.EMFILE, "reason": "Too many open files"}, Cause.BIND, "Too many open files"),
        (
            {"bind": Address("127.0.0.1", 0), "wanted": Address("127.0.0.1", 0)},
            Cause.BIND,
            "only this machine",
        ),
        ({"seeds": {"one:7946": ()}}, Cause.NAME, "one:7946 does not resolve"),
        (
            {"seeds": {"one:7946": (IPV6,), "two:7946": (SEED,)}},
            Cause.FAMILY,
            "one:7946 has IPv6 addresses only",
        ),
        ({"seeds": {}, "has_seeds": False}, Cause.NOBODY, "runs no node of cluster 'default'"),
        ({"seeds": {}, "has_seeds": False, "clusters": ("prod",)}, Cause.NOBODY, "nodes of 'prod'"),
        ({"seeds": {}, "has_seeds": False, "directory_fault": "/d: no"}, Cause.DIRECTORY, "/d: no"),
        ({"keys_fault": "key file '/k' cannot be read"}, Cause.KEYS, "'/k' cannot be read"),
    ],
)
def test_what_keeps_a_node_from_starting(values: dict[str, Any], cause: Cause, words: str) -> None:
    [finding] = [each for each in judge_start(start(**values), None) if each.level is Level.WRONG]
    assert (finding.cause, words in finding.text) == (cause, True), finding.text


def test_nobody_is_missed_while_a_process_hangs() -> None:
    findings = judge_start(start(seeds={}, has_seeds=False, is_silent=True), None)
    assert not causes(findings), "the process may have the node"


def test_a_start_without_faults() -> None:
    findings = list(judge_start(start(), None))
    assert {each.level for each in findings} == {Level.GOOD}
    assert start().addresses() == {SEED: "seed one:7946 (192.0.2.2:7946)"}


@pytest.mark.parametrize(
    ("own", "port", "words"),
    [(7946, 7946, "7946 is that of n"), (7946, 7950, "7950 can be bound"), (0, 0, "")],
)
def test_whose_port_it_is(own: int, port: int, words: str) -> None:
    node = running(bind=f"0.0.0.0:{own}")
    found = [each.text for each in judge_start(start(bind=Address("0.0.0.0", port)), node)]
    assert [words in text for text in found if "UDP address" in text] == ([True] if words else [])


def test_seeds_with_ipv6_addresses_only_are_noted() -> None:
    findings = judge_start(start(bind=Address("::", 7946), seeds={"one:7946": (IPV6,)}), None)
    assert causes(findings, Level.NOTE) == [Cause.FAMILY]


@pytest.mark.parametrize(
    ("held", "given", "level", "may_ask"),
    [
        ([ONE.id], (ONE.id,), None, True),
        ([ONE.id], (TWO.id,), Level.WRONG, True),
        ([], (ONE.id,), Level.WRONG, True),
        ([ONE.id], (), Level.NOTE, False),
    ],
)
def test_keys_are_compared_with_those_of_the_node(
    held: list[str], given: tuple[str, ...], level: Level | None, may_ask: bool
) -> None:
    node = replace(running(), nodes=[row(ME, key_ids=held)])
    options = start(key_ids=given)
    found = [each.level for each in judge_start(options, node) if each.cause is Cause.KEYS]
    assert found == ([] if level is None else [level])
    assert options.may_ask(node) == may_ask


# What seeds say.


def view(node_id: NodeId, *others: NodeRegister, tcp: Tcp | None = None) -> View:
    own = NodeRegister(node_id, 0, Status.ALIVE, SEED, "s", key_ids=ONE.packed_id)
    return View(node_id, Snapshot(registers={each.node_id: each for each in (own, *others)}), tcp)


def register(node_id: NodeId, status: Status = Status.ALIVE, **values: Any) -> NodeRegister:
    return NodeRegister(node_id, 0, status, HERE, "m", **{"key_ids": ONE.packed_id, **values})


@pytest.mark.parametrize(
    ("views", "node", "found"),
    [
        ({}, running(), []),
        ({"one": view(OTHER, register(ME))}, running(), []),
        ({"one": view(OTHER)}, running(), [Cause.ADVERTISE]),
        ({"one": view(OTHER, register(ME, Status.DEAD))}, running(), [Cause.ADVERTISE]),
        ({"one": view(OTHER)}, None, []),
        ({"one": View()}, None, [Cause.MTU]),
        ({"one": view(OTHER), "two": view(ME)}, None, [Cause.SPLIT]),
        ({"one": view(OTHER, register(ME)), "two": view(ME, register(OTHER))}, None, []),
        ({"one": view(OTHER, register(ME, key_ids=TWO.packed_id))}, None, [Cause.KEYS]),
    ],
)
def test_what_the_seeds_say(views: dict[str, View], node: Running | None, found: list[Cause]) -> None:
    assert causes(judge_views(views, node, ASKER)) == found


def test_an_address_that_the_network_translates() -> None:
    seen = replace(view(OTHER), translated=Address("198.51.100.1", 40000))
    [finding] = judge_views({"one": seen}, None, ASKER, HERE)
    assert (finding.cause, "at 198.51.100.1" in finding.text) == (Cause.ADVERTISE, True)
    assert not list(judge_views({"one": seen}, None, ASKER)), "it is named with --advertise"
    reached = replace(view(OTHER, register(ME)), translated=seen.translated)
    assert not list(judge_views({"one": reached}, running(), ASKER, HERE)), "others reach it all the same"


@pytest.mark.parametrize(
    ("views", "found"),
    [
        ({"one": view(OTHER, tcp=Tcp.ACCEPTED)}, []),
        ({"one": view(OTHER, tcp=Tcp.SILENT)}, [Cause.TCP]),
        ({"one": view(OTHER, register(ME, protocols=0x11))}, [Cause.VERSION]),
    ],
)
def test_what_is_only_noted_of_the_cluster(views: dict[str, View], found: list[Cause]) -> None:
    findings = list(judge_views(views, None, ASKER))
    assert (causes(findings), causes(findings, Level.NOTE)) == ([], found)


# The machine.

USUAL = Machine(
    buffer=4 << 20, wanted_buffer=4 << 20, icmp_milliseconds=1000, icmp_mask=6168, icmp_a_second=1000
)


@pytest.mark.parametrize(
    ("values", "cause", "words"),
    [
        ({"buffer": 212_992}, Cause.BUFFER, "208 KiB of the 4096"),
        ({"buffer": 212_992, "overflows": 7}, Cause.BUFFER, "7 datagrams were lost"),
        ({"icmp_milliseconds": 60_000}, Cause.ICMP, "every 60 s"),
        ({"icmp_a_second": 10}, Cause.ICMP, "only 10 closed ports"),
        ({"jumped": -3600.0}, Cause.CLOCK, "-3600.0 s"),
        ({"paused": 2.0}, Cause.CLOCK, "stood still for 2.0 s"),
        ({"slept": 60.0}, Cause.CLOCK, "suspended for 60 s"),
    ],
)
def test_what_is_noted_of_a_machine(values: dict[str, Any], cause: Cause, words: str) -> None:
    [finding] = [each for each in judge_machine(replace(USUAL, **values)) if each.level is Level.NOTE]
    assert (finding.cause, words in finding.text) == (cause, True), finding.text


@pytest.mark.parametrize(
    "machine",
    [USUAL, Machine(buffer=1, wanted_buffer=1), replace(USUAL, icmp_mask=0, icmp_milliseconds=60_000)],
)
def test_a_usual_machine_has_no_notes(machine: Machine) -> None:
    findings: list[Finding] = list(judge_machine(machine))
    assert [each.level for each in findings] == [Level.GOOD]
