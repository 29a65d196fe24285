"""Requests to a member whose register lists no usable key."""

from itertools import count

import pytest

from gossipgroups.protocol.messaging.asker import KEY_GRACE, KEY_PROBES, NO_COMMON_KEY, PROBE
from gossipgroups.protocol.messaging.call import GroupAsk
from gossipgroups.protocol.wire.messages import ANSWERED, EXPIRED, WORKING, Answer
from gossipgroups.runtime.key_file_watch import KEY_FILE_SECONDS
from tests.protocol.messaging.support import MAX_TIMEOUT, MIN_TIMEOUT, Rig
from tests.support.key_cluster import KeyCluster

PROMPTLY = (KEY_PROBES + 0.5) * MIN_TIMEOUT
PROBE_ANSWER = Answer(0, 0, EXPIRED, b"")


def nobody(number):
    return False


def a_cut_off_rig(peers=1):
    rig = Rig(peers)
    rig.cut_off.add(1)
    return rig


def failure_of(call):
    return call.failed.get("m1"), call.details.get("m1")


def test_silent_member_gets_only_probes_and_is_unsupported():
    rig = a_cut_off_rig(peers=2)
    call = rig.ask()
    sent = rig.run(PROMPTLY, answering=lambda number: number == 2)
    assert call.is_finished
    assert (list(call.values), failure_of(call)) == (["m2"], ("unsupported", NO_COMMON_KEY))
    assert [ask for _, number, ask in sent if number == 1] == [PROBE] * KEY_PROBES
    assert rig.run() == []


def test_timeout_that_ends_before_the_probes_gives_the_same_outcome():
    rig = a_cut_off_rig()
    call = rig.ask(timeout=MIN_TIMEOUT / 2)
    rig.run(answering=nobody)
    assert failure_of(call) == ("unsupported", NO_COMMON_KEY)


@pytest.mark.parametrize("lost_probes", [0, 1])
def test_member_with_an_outdated_register_is_served(lost_probes):
    rig = a_cut_off_rig()
    call, transmissions = rig.ask(), count()
    rig.run(answering=lambda number: next(transmissions) >= lost_probes)
    assert list(call.values) == ["m1"]


def test_answer_to_a_probe_is_trusted_only_until_the_member_is_silent():
    rig = a_cut_off_rig()
    first = rig.ask(timeout=MIN_TIMEOUT / 2)
    rig.step()
    rig.receive(1, PROBE_ANSWER)
    rig.run(1.5 * MIN_TIMEOUT, answering=nobody)
    second = rig.ask()
    rig.run(PROMPTLY, answering=nobody)
    assert (first.sent, first.failed) == ({"m1"}, {"m1": "timeout"})
    assert (second.sent, failure_of(second)) == (set(), ("unsupported", NO_COMMON_KEY))


def test_call_is_not_refused_for_probes_that_preceded_it():
    rig = a_cut_off_rig()
    earlier = rig.ask()
    rig.run((KEY_PROBES - 0.5) * MIN_TIMEOUT, answering=nobody)
    later = rig.ask()
    rig.run()
    assert (earlier.failed, list(later.values)) == ({"m1": "unsupported"}, ["m1"])


def test_request_is_sent_if_the_key_returns_during_the_probes():
    rig = a_cut_off_rig()
    call = rig.ask()
    rig.run((KEY_PROBES - 0.5) * MIN_TIMEOUT, answering=nobody)
    rig.cut_off.clear()
    rig.run()
    assert list(call.values) == ["m1"]


def test_lost_key_refuses_only_the_requests_that_were_not_sent():
    rig = Rig()
    sent = rig.ask()
    rig.step()
    queued = rig.ask()
    rig.cut_off.add(1)
    rig.run(PROMPTLY, answering=nobody)
    assert (sent.is_finished, failure_of(queued)) == (False, ("unsupported", NO_COMMON_KEY))
    rig.run(answering=nobody)
    assert failure_of(sent) == ("timeout", NO_COMMON_KEY)


def test_request_that_outlasts_the_fault_backs_off_and_delays_no_other_call():
    rig = Rig()
    slow = rig.ask(timeout=1000.0)
    ((_, ask),) = rig.step()
    rig.receive(1, Answer(ask.number, ask.slot, WORKING, b""))
    rig.cut_off.add(1)
    assert len(rig.run(100 * MAX_TIMEOUT, answering=nobody)) < 110
    for _ in range(5):
        call = rig.ask()
        rig.run(PROMPTLY, answering=nobody)
        assert failure_of(call) == ("unsupported", NO_COMMON_KEY)
        rig.run(2.3 * MAX_TIMEOUT, answering=nobody)
    rig.cut_off.clear()
    rig.run()
    assert list(slow.values) == ["m1"]


def cluster_with(rings):
    """Start a host for each ring, and return the cluster once the host "member" has joined the group."""
    cluster = KeyCluster(rings, seeds=list(rings)[:1])
    for host, ring in rings.items():
        assert cluster.start(host, ring)
    cluster.time_change("member")
    cluster.sleep(2 * cluster.simulation.config.probe_period)  # to measure the round trip
    return cluster


def stall_asker(cluster, times):
    """Pause the host "asker" briefly, so that its node's clock falls behind that of its requests."""
    process = cluster.running["asker"].process
    for _ in range(times):
        cluster.simulation.pause(process)
        cluster.sleep(1.5)
        cluster.simulation.resume(process)
        cluster.sleep(10)


def outcomes_within(cluster, seconds):
    """Ask the group from the host "asker", and return the outcomes after this time."""
    asker, member = cluster.running["asker"], cluster.running["member"]
    call = GroupAsk("workers", "topic", b"value", cluster.now + 5)
    cluster.simulation.ask(asker.process, call)
    for _ in range(round(seconds / 0.01)):
        cluster.sleep(0.01)
        for request in member.node.messenger.take_incoming():
            cluster.simulation.reply(member.process, request, ANSWERED, b"reply")
    return [*call.values.values(), *call.failed.values()]


@pytest.mark.parametrize(
    ("before", "ours", "theirs"),
    [
        (("o", "o"), "n", "n"),
        (("o", "o"), "n", "on"),
        (("p", "p"), "n", "np"),
        (("o", "o"), "p", "po"),
    ],
)
def test_outcome_follows_the_keys_of_the_member_rather_than_its_register(before, ours, theirs):
    cluster = cluster_with({"asker": before[0], "member": before[1]})
    cluster.reload("asker", ours)
    cluster.reload("member", theirs)
    assert cluster.running["asker"].node.key_choice.cut_off == ("member",)
    assert outcomes_within(cluster, PROMPTLY) == [b"reply"]


@pytest.mark.parametrize("stalls", [0, 5])
@pytest.mark.parametrize(("first", "last"), [("asker", "member"), ("member", "asker")])
def test_request_waits_for_a_node_that_reads_the_key_file_later(first, last, stalls):
    cluster = cluster_with({"relay": "on", "asker": "o", "member": "o"})
    stall_asker(cluster, stalls)
    cluster.reload(first, "n")
    cluster.simulation.after(KEY_FILE_SECONDS, cluster.reload, last, "n")
    assert cluster.wait_for(lambda: cluster.running["asker"].node.key_choice.cut_off, 1)
    assert outcomes_within(cluster, KEY_FILE_SECONDS + PROMPTLY) == [b"reply"]


@pytest.mark.parametrize("stalls", [0, 5])
@pytest.mark.parametrize(("both", "theirs"), [("on", "o"), ("pn", "-")])
def test_refusals_are_prompt_once_the_member_has_had_time_to_read_the_key_file(both, theirs, stalls):
    cluster = cluster_with({"relay": both, "asker": both, "member": theirs})
    stall_asker(cluster, stalls)
    cluster.reload("asker", "n")
    assert outcomes_within(cluster, KEY_GRACE + PROMPTLY) == ["unsupported"]
    cluster.reload("asker", "nx")
    assert outcomes_within(cluster, PROMPTLY) == ["unsupported"]


def test_new_node_refuses_promptly():
    cluster = KeyCluster(["relay", "member", "asker"], seeds=["relay"])
    assert cluster.start("relay", "on")
    assert cluster.start("member", "o")
    cluster.time_change("member")
    assert cluster.start("asker", "n")
    assert outcomes_within(cluster, KEY_GRACE - 1) == ["unsupported"]
