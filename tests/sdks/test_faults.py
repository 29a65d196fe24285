"""All clients of `clients.py` call the group at once, and each has a call open on a member when it fails.

GOSSIPGROUPS_RESTARTS sets the number of rolling restarts, and GOSSIPGROUPS_OUTAGES that of outages and of
pauses. `-s` shows each client's count of calls.
"""

import os
import time
from collections import Counter

import pytest

RESTARTS = int(os.environ.get("GOSSIPGROUPS_RESTARTS", "1"))
OUTAGES = int(os.environ.get("GOSSIPGROUPS_OUTAGES", "1"))
OUTAGE_SECONDS = 5
MAX_EXTRA_FAULTS = 10
SECONDS_AFTER_LEAVE = 1.5
"""Held calls outlast the second for which a member that has left still accepts calls."""
WITHOUT_REPEATS = ("http2_stream", "http2_stream_in_threads", "grpc_stream", "websocket")
"""These clients cannot tell that a call was never sent, so calls may fail until they notice a kill."""

pytestmark = [pytest.mark.long, pytest.mark.timeout(1200 * max(RESTARTS, OUTAGES))]


def failures_among(calls):
    """Return the calls that failed, after checking what must hold in every fault."""
    failures = [call for call in calls if not call.has_succeeded]
    failed = Counter(call.client for call in failures)
    for client, number in sorted(Counter(call.client for call in calls).items()):
        print(f"{client}: {failed[client]} of {number} calls failed")
    assert [call for call in calls if len(call.receivers) > 1] == [], "calls were delivered twice"
    assert [call for call in failures if call.error is None] == [], "replies were cut without an error"
    return failures


def check_recovery(fleet, victims, held):
    """Check that the held calls end, and that every client then succeeds with every remaining member."""
    fleet.wait_for_end(held)
    for victim in victims:
        fleet.wait_until_absent(victim)
    recovered = fleet.journal.mark()
    for member in fleet.members:
        fleet.wait_until_serving(member)
    failures = failures_among(fleet.calls())
    assert held <= {call.id for call in failures}
    assert [call for call in failures if call.began > recovered] == []
    assert [call for call in failures if fleet.members.keys() & call.receivers] == []
    return failures


def test_rolling_restart_loses_no_call_and_no_stream(fleet):
    for _ in range(RESTARTS):
        for member, address in list(fleet.members.items()):
            fleet.hold(member)
            fleet.terminate(member)
            fleet.wait_until_absent(member)
            time.sleep(SECONDS_AFTER_LEAVE)
            fleet.release(member)
            assert set(fleet.wait_for_exit(member)) == {0}
            fleet.wait_until_serving(fleet.start_member(address))
    assert failures_among(fleet.calls()) == []


def test_outages_and_pauses_lose_no_call_and_no_stream(fleet):
    victim, spare = fleet.members_on(fleet.far)
    fleet.terminate(spare)  # with half of the nodes silent, the others would hesitate to declare them dead
    fleet.wait_for_exit(spare)
    fleet.hold(victim)
    faults = evictions = 0
    # On a busy machine, a node may stay a suspect throughout, and such a fault tests nothing.
    while faults < 2 * OUTAGES or not evictions:
        assert faults < 2 * OUTAGES + MAX_EXTRA_FAULTS, "no fault made the caller declare a node dead"
        since = fleet.journal.mark()
        with fleet.cut_off(fleet.far, is_frozen=faults % 2 == 1):
            time.sleep(OUTAGE_SECONDS)
        fleet.wait_until_serving(victim)
        # TCP doubles its delays, so it may resend only as long after an outage as the outage has lasted.
        # A fault within that time would prolong the last one for such a connection.
        time.sleep(OUTAGE_SECONDS)
        faults += 1
        if any(death["index"] > since for death in fleet.journal.read("death")):
            evictions += 1
    fleet.release(victim)
    print(f"{evictions} of {faults} faults made the caller declare a node dead")
    assert failures_among(fleet.calls()) == []


def test_kill_fails_only_the_calls_that_were_open_on_the_member(fleet):
    victim = fleet.members_on(fleet.far)[0]
    held = fleet.hold(victim)
    fleet.kill(victim)
    killed = fleet.journal.mark()
    failures = check_recovery(fleet, [victim], held)
    late = [call for call in failures if call.began > killed]
    assert [call for call in late if call.client not in WITHOUT_REPEATS] == []


def test_calls_to_a_lost_machine_end_with_an_error(fleet):
    victims = fleet.members_on(fleet.far)
    held = set().union(*map(fleet.hold, victims))
    fleet.lose_machine(fleet.far)
    check_recovery(fleet, victims, held)
