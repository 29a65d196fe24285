"""How long an owner announces a return, and which announcements end a waiting call."""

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
    return [watch.sees_return(view) for view in views]


def test_return_of_a_peer_that_was_seen_before_ends_the_wait():
    assert seen([RUNNING, WAITING], [RETURNED, WAITING], [RETURNED]) == [False, True, True]


def test_return_from_before_the_call_does_not_count_but_the_next_one_does():
    assert seen([], [RETURNED], [RETURNED], [RUNNING], [RETURNED]) == [False] * 4 + [True]


def test_owner_that_vanishes_has_not_returned():
    assert seen([RUNNING], []) == [False, False]
