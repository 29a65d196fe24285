"""The guarantees of jobs and shards under random fault schedules, in trio and asyncio.

Every schedule must also end with each shard running once, in balance, and with no claim left after the calls.
GOSSIPGROUPS_JOB_SCHEDULES sets the number of schedules per test; HYPOTHESIS_PROFILE=random draws new ones.
"""

import os

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups import Majority
from gossipgroups.jobs.rules.claimant import Claimant
from gossipgroups.jobs.rules.majority import MajorityClaimant
from gossipgroups.jobs.runtime.table import JobTable
from gossipgroups.protocol.quorum.founding import Founding
from gossipgroups.testing import BadLines, Crash, Heal, Partition, Pause, Resume, Schedule, Start, Stop, Wait
from gossipgroups.testing.strategies import PATIENT
from tests.jobs.rules.guarantees import CLEANUP, cases, check_handover, check_majority, check_no_overlap
from tests.jobs.rules.mutation import mutate
from tests.jobs.rules.trial import Disturb, Workload

COUNT = int(os.environ.get("GOSSIPGROUPS_JOB_SCHEDULES", "3"))
pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced"), pytest.mark.timeout(600 + 5 * COUNT)]
search = settings(PATIENT, max_examples=COUNT)
on_each_backend = pytest.mark.parametrize(
    "backend", ["trio", pytest.param("asyncio", marks=pytest.mark.extended)]
)


@on_each_backend
@search
@given(st.data())
def test_stops_starts_and_crashes_cause_no_overlap(backend, data):
    check_no_overlap(*data.draw(cases(backend, is_orderly=True)))


@on_each_backend
@search
@given(st.data())
def test_runs_overlap_only_if_a_process_was_not_considered_alive(backend, data):
    check_handover(*data.draw(cases(backend)))


@on_each_backend
@search
@given(st.data())
def test_majority_prevents_overlap(backend, data):
    check_majority(*data.draw(cases(backend, has_majority=True)))


def test_repeated_job_waits_for_the_cleanup_of_an_outdated_run():
    """The successor's job returns and is called again while the outdated run still cleans up."""
    steps = (Pause("a"), Wait(40), Resume("a"), Wait(CLEANUP / 2), Disturb("c", "return"))
    trial = check_handover(Workload(cleanup=CLEANUP), Schedule(("a", "b", "c"), steps, 0))
    ((outdated, takeover),) = trial.overlaps()
    repeat = next(run for run in trial.runs if run.began > takeover.began)
    assert outdated.app.host == "a"
    assert repeat.token > takeover.token > outdated.token
    assert outdated.ended <= repeat.began


def test_job_runs_again_once_the_lost_half_is_forgotten():
    steps = (Crash("b", silent=True), Wait(0.7), Stop("c"))
    check_handover(Workload(), Schedule(("a", "b", "c"), steps))


SHARDS = Workload(shards=7)
VOTED = Workload(shards=3, majority=Majority(of=3, cleanup=CLEANUP))
ISOLATE = [Wait(5), Partition(frozenset("a"))]
RESTART_THAT_MISSES_A_PING = [Stop("a"), Wait(3), Partition({"a"}), Start("a"), Wait(1.2), Heal(), Wait(8)]
"""Otherwise the members find the seed while its new call still waits for theirs."""
# Each rule has a mutation that removes it, and the check, workload and steps that notice.
RULES = {
    "wait for convergence": (
        (Claimant._recorded, "<= local.converged", "< inf"),
        (check_handover, SHARDS, [BadLines(latency=0.1), *(Disturb(h, "raise") for h in "abc"), Wait(5)]),
    ),
    "keep the claim while stopping": (
        (Claimant.step, "& local.busy", "& 0"),
        (check_no_overlap, SHARDS, [Disturb("a", "leave", 4)]),
    ),
    "respect other claims": (
        (Claimant.step, "union(other.claim.claimed for", "union(0 for"),
        (check_no_overlap, SHARDS, [Crash("a"), Wait(1), Start("a")]),
    ),
    "drain before leaving": (
        (JobTable._has_runs_outside, "return any(", "return False and any("),
        (check_no_overlap, Workload(shards=7, stops_under_jobs=True), [Stop("a")]),
    ),
    "sole seed waits to be found": (
        (Founding.begin_again, "False, -inf", "True, inf"),
        (check_no_overlap, Workload(shards=7, has_one_seed=True), RESTART_THAT_MISSES_A_PING),
    ),
    "hand over the surplus": (
        (Claimant.step, "must_stop | unwanted", "must_stop"),
        (check_no_overlap, SHARDS, [Crash("a"), Wait(1), Start("a")]),
    ),
    "lease ends": (
        (MajorityClaimant._draw_ticket, "now + self._majority.lease", "now + 1000"),
        (check_majority, VOTED, [*ISOLATE, Wait(13)]),
    ),
    "new voter waits": (
        (MajorityClaimant._promise, "now < self._votes_from", "False"),
        (check_majority, VOTED, [*ISOLATE, Crash("b"), Crash("c"), Start("b"), Start("c"), Wait(13)]),
    ),
}


@pytest.mark.parametrize("rule", RULES)
def test_property_holds_in_the_case_for_a_rule(rule):
    _, (check, workload, steps) = RULES[rule]
    check(workload, Schedule(("a", "b", "c"), tuple(steps), 0))


@pytest.mark.parametrize("rule", RULES)
@pytest.mark.harness
def test_property_fails_without_a_rule(rule, monkeypatch):
    mutation, (check, workload, steps) = RULES[rule]
    schedules = [Schedule(("a", "b", "c"), tuple(steps), seed) for seed in range(20)]
    mutate(monkeypatch, *mutation)
    with pytest.raises(AssertionError, match=r"runs overlap|not divided"):
        [check(workload, schedule) for schedule in schedules]
