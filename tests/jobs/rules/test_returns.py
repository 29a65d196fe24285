"""How long an owner announces a return, which announcements end a waiting call, and who reserves a job."""

import pytest

from gossipgroups.jobs.rules.returns import MAX_ANNOUNCEMENT, READING_TIME, Announcement, ReturnWatch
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
