"""Properties of outlier detection, for one client whose calls follow one another."""

from collections import Counter
from itertools import cycle, pairwise, product
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossipgroups.calling.rules.choice import Need, choose, find_rivals
from gossipgroups.calling.rules.health import (
    CANCELLED,
    MAX_PAUSE,
    MAX_STRETCH,
    MIN_STRIKES,
    WARNING_INTERVAL,
    Attempt,
    Circumstances,
    Failure,
    Health,
    Record,
    describe_error,
    failure_of_status,
)
from tests.calling.rules.queueing import members_of

OUTAGE, ERROR = Failure("status 503", is_outage=True), Failure("not found", is_outage=False)
seeds = st.integers(0, 2**32)


def run(seed, size, outcome, seconds, interval, key=None):
    """Return the time and the member of each call, and of each warning. `outcome` returns any failure."""
    random = Random(seed)
    members = members_of(map(str, range(size)), random)
    calls, warnings = [], []
    for number in range(int(seconds / interval)):
        now = number * interval
        member = choose(members, Need(key=key), 0, now, random)
        member.open_call(number, number + 1, now)
        member.calls.clear()
        calls.append((now, member.name))
        if (failure := outcome(member.name, now)) is None:
            member.health.record_success(Attempt(now), now)
        elif member.health.record_failure(failure, Attempt(now), now, find_rivals(member, members, None)):
            warnings.append((now, member.name))
    return calls, warnings


@settings(max_examples=20)
@given(seeds, st.integers(2, 6), st.sampled_from([OUTAGE, ERROR]), st.floats(20, 150))
def test_failing_member_is_avoided_reported_once_and_used_after_it_recovers(seed, size, failure, end):
    def outcome(name, now):
        return failure if name == "0" and now < end else None

    calls, warnings = run(seed, size, outcome, end + MAX_PAUSE + 20, interval=0.25)
    times = [now for now, name in calls if name == "0"]
    assert sum(now < end for now in times) <= 5 + end / MAX_PAUSE
    assert [name for _, name in warnings] == ["0"]
    assert sum(now > end + MAX_PAUSE for now in times) >= 60 // size


@settings(max_examples=10)
@given(seeds, st.floats(0.2, 1.0))
def test_errors_that_all_members_return_starve_none(seed, rate):
    chance = Random(f"outcomes {seed}")
    calls, _ = run(seed, 4, lambda name, now: ERROR if chance.random() < rate else None, 200, interval=0.2)
    assert min(Counter(name for _, name in calls)[str(number)] for number in range(4)) > len(calls) / 8


def test_member_that_fails_on_and_off_does_not_flood_the_log():
    _, warnings = run(1, 2, lambda name, now: OUTAGE if name == "0" and now % 40 < 20 else None, 600, 0.2)
    assert len(warnings) > 1
    assert all(later - earlier >= WARNING_INTERVAL for (earlier, _), (later, _) in pairwise(warnings))


def test_fault_of_a_month_is_still_probed():
    calls, warnings = run(1, 2, lambda name, now: OUTAGE if name == "0" else None, 30 * 86400, interval=600)
    assert MAX_STRETCH * MAX_PAUSE < 600
    assert "0" in {name for _, name in calls[-2:]}
    assert len(warnings) == 1


def test_member_that_fails_every_other_call_is_avoided_and_reported():
    outcomes = cycle([OUTAGE, None])
    calls, warnings = run(1, 3, lambda name, now: next(outcomes) if name == "0" else None, 120, interval=0.25)
    assert sum(name == "0" for _, name in calls) < len(calls) / 15
    assert [name for _, name in warnings] == ["0"]


@pytest.mark.parametrize("failures", [3, 100])
def test_recovery_is_reported_once_when_the_strikes_have_gone(failures):
    health = after([OUTAGE] * failures)
    recoveries = [health.record_success(Attempt(now), now) for now in range(failures, failures + 40)]
    assert recoveries.count(True) == 1
    assert 10 < recoveries.index(True) < 20


def test_failing_member_is_avoided_although_calls_are_rare():
    calls, _ = run(1, 4, lambda name, now: OUTAGE if name == "0" else None, 3000, interval=10)
    assert sum(name == "0" for _, name in calls) < len(calls) / 15


@given(seeds, st.floats(5, 60))
@settings(max_examples=10)
def test_members_that_were_down_together_return_together(seed, end):
    calls, _ = run(seed, 4, lambda name, now: OUTAGE if now < end else None, end + 2, interval=0.1)
    assert len({name for now, name in calls if now > end + 1}) == 4


@pytest.mark.parametrize("size", [1, 2, 5])
@pytest.mark.parametrize("failure", [OUTAGE, ERROR])
@pytest.mark.parametrize("begin", [0, 100])
def test_group_that_fails_entirely_is_reported_at_a_members_third_failure(size, failure, begin):
    calls, warnings = run(1, size, lambda name, now: failure if now >= begin else None, begin + 30, 0.5)
    assert len(warnings) == size
    for warned_at, member in warnings:
        assert sum(name == member and begin <= now <= warned_at for now, name in calls) == 3


def after(failures, keys=(None,), other_answers=True):
    """Return the health of a member after failures in a row, beside a sound member."""
    health, other = Health(), Health()
    for now, (failure, key) in enumerate(zip(failures, cycle(keys))):
        if other_answers:
            other.record_success(Attempt(now + 0.1), now + 0.1)
        health.record_failure(failure, Attempt(now, key), now + 0.5, [other])
    return health


def test_each_strike_lengthens_the_pause_up_to_a_limit():
    assert [after([OUTAGE] * count).pause for count in range(1, 6)] == [1, 4, 16, MAX_PAUSE, MAX_PAUSE]


@pytest.mark.parametrize("failures", list(product([ERROR, OUTAGE], repeat=3)))
def test_only_three_outages_move_keys(failures):
    assert after(failures).is_down == (failures == (OUTAGE, OUTAGE, OUTAGE))


@pytest.mark.parametrize("users", range(1, 5))
def test_few_users_who_keep_cancelling_move_no_key(users):
    health = after([CANCELLED] * 50, [b"%d" % user for user in range(users)])
    assert health.pause > 0
    assert not health.is_down


def test_member_whose_calls_are_cancelled_for_every_key_loses_its_keys():
    keys = [b"%d" % user for user in range(100)]
    assert after([CANCELLED] * 5, keys).is_down
    assert len(after([CANCELLED] * 100, keys).cancelled_keys) < 100


def test_cancellations_move_no_key_if_no_other_member_answers_meanwhile():
    assert not after([CANCELLED] * 50, [b"%d" % user for user in range(50)], other_answers=False).is_down


def test_cancellations_move_no_key_if_the_member_answers_other_calls_meanwhile():
    health, other = Health(), Health()
    for now in range(50):
        for answering in (health, other):
            answering.record_success(Attempt(now + 0.1), now + 0.1)
        health.record_failure(CANCELLED, Attempt(now, b"%d" % now), now + 0.5, [other])
    assert not health.is_down


def test_keys_that_were_cancelled_before_a_success_can_show_another_hang():
    keys = [b"%d" % user for user in range(5)]
    health, other = after([CANCELLED] * 5, keys), Health()
    for now in range(10, 40):
        health.record_success(Attempt(now), now)
    for now, key in enumerate(keys, start=50):
        assert not health.is_down
        other.record_success(Attempt(now + 0.1), now + 0.1)
        health.record_failure(CANCELLED, Attempt(now, key), now + 0.5, [other])
    assert health.is_down


@pytest.mark.parametrize("size", [2, 4])
@pytest.mark.parametrize("interval", [0.5, 20])
def test_only_key_leaves_its_owner_if_the_others_recover_unnoticed(size, interval):
    end = 40 * interval
    first_calls, _ = run(1, size, lambda name, now: None, interval, interval, key=b"only")
    owner = first_calls[0][1]

    def outcome(name, now):
        return OUTAGE if now < end or name == owner else None

    calls, _ = run(1, size, outcome, 4 * end, interval, key=b"only")
    later = [name for now, name in calls if now >= end]
    assert later.count(owner) < len(later) / 5


@pytest.mark.parametrize(("answered_at", "is_down"), [(-1.0, False), (3.0, True)])
def test_streams_that_outlast_the_outages_return_a_members_keys(answered_at, is_down):
    health = after([OUTAGE] * 3)
    for _ in range(3):
        assert health.is_down
        health.record_completion(Attempt(-2.0, answered_at=answered_at))
    assert health.is_down == is_down
    assert health.pause == 16, "calls without a key lose nothing by going elsewhere"


@pytest.mark.parametrize(("started", "is_down"), [(1.9, False), (2.2, True), (2.6, False)])
def test_answer_from_behind_a_failed_call_returns_no_keys(started, is_down):
    health = after([OUTAGE] * 3)  # the last call lasted from 2.0 to 2.5
    health.record_success(Attempt(started), 3.0)
    assert health.is_down == is_down


def test_answer_from_behind_a_failed_call_ends_the_pause_of_a_member_that_is_not_down():
    health = after([ERROR] * 3)
    health.record_success(Attempt(2.2), 3.0)
    assert health.pause == 0


def test_calls_that_fail_together_count_once():
    health = Health()
    assert not any(health.record_failure(OUTAGE, Attempt(0.0), 0.5, [Health()]) for _ in range(10))
    assert health.pause == 1


@pytest.mark.parametrize(
    ("started", "failed"), [(0.6, 0.7), (0.0, 0.75)], ids=["began later", "failed later"]
)
def test_call_that_began_or_failed_later_is_another_event(started, failed):
    health = after([OUTAGE])  # that call lasted from 0.0 to 0.5
    health.record_failure(OUTAGE, Attempt(started), failed, [Health()])
    assert health.pause == 4


def test_reply_that_breaks_after_its_first_data_renews_the_pause():
    health = after([OUTAGE] * 3)
    health.record_success(Attempt(2.6), 2.6)
    health.record_failure(OUTAGE, Attempt(2.4), 2.6, [Health()])
    assert health.pause > 4


def test_one_slow_request_causes_only_a_short_pause():
    health = Health()
    health.record_failure(OUTAGE, Attempt(0.0), 20.0, [Health()])
    assert health.is_avoided(20.9, calls_elsewhere=1)
    assert not health.is_avoided(21.0, calls_elsewhere=1)


@pytest.mark.parametrize(("started", "pause"), [(0, 0), (15, 1)])
def test_successes_offset_only_the_failure_of_an_older_call(started, pause):
    health = Health()
    for now in range(1, 11):
        health.record_success(Attempt(now), now)
    health.record_failure(OUTAGE, Attempt(started), 20.0, [Health()])
    assert health.pause == pause


def with_history(outcomes):
    """Return the health of a member after one call per second. `None` stands for a success."""
    health = Health()
    for now, failure in enumerate(outcomes):
        if failure is None:
            health.record_success(Attempt(now), now)
        else:
            health.record_failure(failure, Attempt(now), now, [Health()])
    return health


def test_successes_offset_at_most_one_strike():
    health = with_history([None] * 100)
    for now in (200.0, 201.0):
        health.record_failure(OUTAGE, Attempt(0.0), now, [Health()])
    assert health.pause == 1


def strikes_beside(*others):
    """Return what a member's first failure is worth beside the records of other members."""
    alone = Circumstances(has_answered_since=False, have_others_answered_since=True, may_be_shared=False)
    return Record().add_failure(1.0, others, alone)


def test_failure_counts_only_as_far_as_the_others_do_better():
    assert strikes_beside(with_history([None] * 40).failures) == 1
    assert 0 < strikes_beside(with_history([ERROR, None] * 20).failures) < MIN_STRIKES


def test_small_sample_of_the_others_is_weaker_evidence():
    assert strikes_beside(Record(successes=4, failures=1)) < strikes_beside(Record(successes=16, failures=4))


def test_long_outage_raises_the_usual_rate_no_more_than_three_failures():
    def strikes_after_outage(length):
        return strikes_beside(with_history([OUTAGE] * length + [None] * 10).failures)

    assert strikes_after_outage(100) == strikes_after_outage(3) < strikes_after_outage(2)


@pytest.mark.parametrize(
    ("streak", "strikes", "is_faulty"), [(3, 0.0, True), (1, 2.5, True), (2, 2.0, False), (0, 3.0, False)]
)
def test_second_faulty_member_does_not_make_a_failure_look_normal(streak, strikes, is_faulty):
    sound, doubtful = Record(successes=20), Record(strikes, streak, successes=10, failures=5)
    assert (strikes_beside(sound, doubtful) == strikes_beside(sound)) == is_faulty


def test_outages_count_although_the_application_often_returns_errors():
    health, other = Health(), with_history([ERROR, None] * 20)
    warnings = [health.record_failure(OUTAGE, Attempt(now), now, [other]) for now in (50, 51, 52)]
    assert (warnings, health.pause, health.is_down) == ([False, False, True], 16, True)
    assert not health.record_success(Attempt(70), 70), "one success is no recovery"
    health.record_failure(ERROR, Attempt(71), 71, [other])
    assert health.pause == 0, "a usual error must not renew the pause of the outages"


def test_errors_and_outages_add_up_to_a_warning_that_outlasts_a_few_successes():
    health = after([ERROR] * 2)
    assert health.record_failure(OUTAGE, Attempt(3.0), 3.0, [Health()])
    for now in range(4, 10):
        assert not health.record_success(Attempt(now), now)


def test_pause_ends_when_the_others_begin_to_fail_too():
    health, other = after([OUTAGE] * 3), Health()
    other.record_failure(OUTAGE, Attempt(3.0), 3.0, [health])
    health.record_failure(OUTAGE, Attempt(4.0), 4.0, [other])
    assert health.pause == 0


@pytest.mark.parametrize(
    ("times", "pause"), [([1.0, 4.9], 0), ([100.0], 0), ([1.0, 5.1], 1)], ids=["soon", "once", "twice"]
)
def test_fault_is_shared_for_five_seconds_or_until_the_second_failure(times, pause):
    health, other = Health(), with_history([OUTAGE])
    for now in times:
        health.record_failure(OUTAGE, Attempt(now), now, [other])
    assert health.pause == pause


def test_sole_member_is_never_paused():
    health = Health()
    for now in range(5):
        health.record_failure(OUTAGE, Attempt(now), now, [])
    assert health.pause == 0


def test_attempt_has_answered_only_after_a_success():
    health, attempt = Health(), Attempt(0.0)
    assert not attempt.has_answered
    health.record_success(attempt, 1.0)
    assert attempt.has_answered


@pytest.mark.parametrize(
    ("status", "is_outage"),
    [(200, None), (404, None), ("500", None), (429, False), (500, False), (503, True)],
)
def test_status_shows_a_failure(status, is_outage):
    assert getattr(failure_of_status(status), "is_outage", None) is is_outage


def test_error_is_described_in_one_short_line():
    assert describe_error(OSError("no\n\troute.")) == "OSError: no route"
    assert describe_error(TimeoutError()) == "TimeoutError"
    assert len(describe_error(ValueError("x" * 10_000))) < 400


def test_error_whose_message_raises_is_described_by_its_class():
    class UnprintableError(Exception):
        def __str__(self):
            raise AttributeError("message")

    assert describe_error(UnprintableError()) == "UnprintableError"
