"""The search finds fourteen planted application bugs, and the correct applications survive it.

The test replays one short schedule for each bug. To run the searches themselves:

    python -m gossipgroups.testing 'tests/testing/test_planted_bugs.py::search_buggy[split_brain]' -x
    python -m gossipgroups.testing tests/testing/test_planted_bugs.py::search_correct --minutes 10
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import MemberNotJoined
from gossipgroups.testing import Crash, Partition, Pause, Resume, Schedule, Start, Stop, Wait
from gossipgroups.testing.strategies import PATIENT
from tests.testing import planted_bugs
from tests.testing.planted_bugs import HOSTS, VOTERS
from tests.testing.strategies import STRATEGIES

PAUSES_IN_A_WRITE = [step for host in "bbb" for step in (Pause(host), Wait(0.3), Resume(host), Wait(0.04))]
"""A resumed owner begins a write at once or after its sleep, so that a later pause interrupts one."""
ROLLING_RESTARTS = [
    step
    for delay in (0.53, 0.57, 0.61)
    for host in HOSTS
    for step in (Stop(host), Wait(delay), Start(host), Wait(1.2))
]


@pytest.mark.parametrize("name", STRATEGIES)
@settings(PATIENT)
@given(data=st.data())
def search_buggy(name, data):
    getattr(planted_bugs, name)(data.draw(STRATEGIES[name]), buggy=True)


@pytest.mark.parametrize("name", STRATEGIES)
@settings(PATIENT)
@given(data=st.data())
def search_correct(name, data):
    getattr(planted_bugs, name)(data.draw(STRATEGIES[name]), buggy=False)


@pytest.mark.long
@pytest.mark.harness
@pytest.mark.parametrize(
    ("name", "steps", "message"),
    [
        ("suspect_as_dead", [Partition({"a"}), Wait(1.0)], "routes_are_current"),
        # The leave must fall within a scrape, so the schedule repeats it at different phases.
        ("check_then_act", [Stop("c"), Wait(0.1), Start("c"), Wait(2.7)] * 10, "is not in group"),
        ("split_brain", [Partition({"a", "d"}), Wait(20.0)], "two_primaries_are_transient"),
        ("unhandled_failure", [Crash("b")], "every_job_has_a_live_worker"),
        ("expired_lease", [Pause("a"), Wait(5.0)], "all_workers_are_members"),
        ("lost_write", [Crash("a"), Crash("b"), Crash("c")], "acknowledged_orders_survive"),
        # The stop must fall within a write, so the schedule repeats it at different phases.
        ("lost_update", ROLLING_RESTARTS, "no_update_is_skipped"),
        (
            "missing_fence",
            [Partition({"a"}), Partition({"b"}), Wait(20.0), *PAUSES_IN_A_WRITE],
            "numbers_are_unique",
        ),
        ("unjoined_thread", [Stop("a"), Wait(3.0), Start("a")], "reader threads of shard"),
        ("daemon_writer", [Wait(0.5), Stop("a")], "had not stored"),
        ("callback_race", [Stop("c")], "'c'"),
        ("late_watch", [Crash("a"), Start("a"), Wait(0.2), Stop("b")], "peers_are_current"),
        ("unguarded_warm_up", [Crash("a"), Start("a"), Wait(0.8), Stop("a")], "no_licence_is_leaked"),
        ("vanished_donor", [Crash("a"), Start("a"), Wait(0.2), Crash("b")], "b left during the transfer"),
    ],
)
def test_schedule_breaks_only_the_buggy_application(name, steps, message):
    play = getattr(planted_bugs, name)
    hosts = VOTERS if name == "split_brain" else HOSTS
    play(Schedule(hosts), buggy=True)  # the bug needs a fault
    play(Schedule(hosts, tuple(steps)), buggy=False)
    with pytest.raises((AssertionError, ConnectionResetError, KeyError, MemberNotJoined), match=message):
        play(Schedule(hosts, tuple(steps)), buggy=True)
