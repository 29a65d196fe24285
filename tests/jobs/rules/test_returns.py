"""How long an owner announces a return, which announcements end a waiting call, and who reserves a job."""

import random

import pytest

from gossipgroups.jobs.rules.returns import MAX_ANNOUNCEMENT, READING_TIME, Announcement, Pauses, ReturnWatch
from tests.jobs.rules.stepping import SINGLE, peer, suspect

WAITING = peer(SINGLE, b"waiter")
RUNNING, RETURNED = peer(SINGLE, running=1), peer(SINGLE, running=1, has_returned=True)


def test_announcement_ends_when_the_last_waiter_has_gone():
    announcement = Announcement(7, 100)
    announcement.step([WAITING], 7, 101)
    assert announcement.ends_at == 100 + MAX_ANNOUNCEMENT
    announcement.step([], 7, 102)
    assert announcement.ends_at == 102


def test_converged_announcement_does_not_wait_for_callers_that_stay():
    announcement = Announcement(7, 100)
    for now in (101, 101.5):
        announcement.step([WAITING], 8, now)
    assert announcement.ends_at == 101 + READING_TIME


def test_announcement_waits_for_a_suspect_although_it_has_converged():
    announcement = Announcement(7, 100)
    announcement.step([suspect(SINGLE)], 8, 101)
    assert announcement.ends_at == 100 + MAX_ANNOUNCEMENT


def seen(*views):
    watch = ReturnWatch()
    return [watch.sees_return(view, number) for number, view in enumerate(views)]


IDLE, CLAIMING = peer(SINGLE), peer(SINGLE, waiting=1)


@pytest.mark.parametrize(
    "before",
    [[[IDLE]], [[IDLE], [RUNNING]], [[], [CLAIMING], [RUNNING]], [[CLAIMING], [CLAIMING], [RUNNING]]],
)
def test_return_of_a_run_that_began_after_the_call_ends_the_wait(before):
    assert seen(*before, [RETURNED, WAITING]) == [False] * len(before) + [True]


@pytest.mark.parametrize("before", [[[RUNNING]], [[CLAIMING], [RUNNING]], [[], [RUNNING]]])
def test_return_of_a_run_that_may_be_older_than_the_call_does_not_count_but_the_next_one_does(before):
    views = *before, [RETURNED], [RETURNED], [RUNNING], [RETURNED]
    assert seen(*views) == [False] * (len(views) - 1) + [True]


def test_retry_of_an_older_run_counts():
    assert seen([RUNNING], [IDLE], [RUNNING], [RETURNED]) == [False, False, False, True]


def test_return_from_before_the_call_does_not_count_but_the_next_one_does():
    assert seen([], [RETURNED], [RETURNED], [RUNNING], [RETURNED]) == [False] * 4 + [True]


def test_owner_that_vanishes_has_not_returned():
    assert seen([RUNNING], []) == [False, False]


def test_second_return_counts_although_the_run_between_was_never_seen():
    first, second = (peer(SINGLE, running=1, has_returned=True, last_return=version) for version in (3, 5))
    assert seen([first], [first], [second]) == [False, False, True]


def reservation_after(*seconds):
    pauses, now = Pauses(), 0
    for pause in seconds:
        pauses.note_return(now)
        now += pause
        pauses.note_call(now)
        now += 1000  # neither a run nor a wait is part of a pause
    return pauses.reservation


@pytest.mark.parametrize(
    "pauses", [(), (60,), (60, 600), (60, 600, 61), (5, 60, 60), (60, 60, 60, 60, 60, 600)], ids=str
)
def test_few_or_uneven_pauses_reserve_nothing(pauses):
    assert reservation_after(*pauses) == 0


@pytest.mark.parametrize(
    "pauses",
    [(1, 1.3), (86400, 86400), (54, 66), (48, 72, 60), (30, 90) * 3, (600, 600, 60, 60, 60)],
    ids=str,
)
def test_even_pauses_reserve_the_job_for_a_little_longer(pauses):
    longest = max(pauses[-3:])
    assert longest < reservation_after(*pauses) < 1.5 * longest


def test_call_that_did_not_return_begins_no_pause():
    pauses = Pauses()
    for now in (0, 60, 120, 180):
        pauses.note_call(now)
    assert (pauses.is_empty, pauses.reservation) == (True, 0)


@pytest.mark.parametrize(("count", "chance"), [(2, 0.11), (3, 0.04), (4, 0.03), (5, 0.02), (6, 0.02)])
def test_calls_at_random_times_rarely_reserve_the_job(count, chance):
    draw = random.Random(0).expovariate
    passed = sum(reservation_after(*(draw(1 / 3600) for _ in range(count))) > 0 for _ in range(5000))
    assert passed / 5000 == pytest.approx(chance, abs=0.015)
