"""A member whose event loop keeps missing grants lets others go first, unless they are slow too."""

from math import inf

import pytest

from gossipgroups.jobs.rules.patience import Patience
from sims.jobs import Case, Fault, Work, check
from tests.jobs.rules.stepping import SHARDS, peer

PROMPT = [peer(SHARDS)]


def after_misses(count, others=PROMPT):
    patience = Patience()
    for _ in range(count):
        patience.add_miss()
        patience.step(others, responded_at=0.0, now=0.0)
    return patience


@pytest.mark.parametrize(("misses", "timeout"), list(enumerate((1, 2, 4, 8, 16))))
def test_member_stands_back_before_it_would_wait_for_over_four_seconds(misses, timeout):
    patience = after_misses(misses)
    assert (patience.timeout, patience.stands_back) == (timeout, timeout > 4)


@pytest.mark.parametrize("others", [[], [peer(SHARDS, is_candidate=False)]])
def test_sole_candidate_never_stands_back(others):
    assert not after_misses(5, others).stands_back


def test_member_stops_standing_back_once_another_has_been_slow():
    patience = after_misses(3)
    for others in ([peer(SHARDS, is_unresponsive=True)], PROMPT):
        patience.step(others, responded_at=1.0, now=1.0)
        assert (patience.timeout, patience.stands_back) == (8, False)


def test_slow_peer_counts_only_until_it_leaves():
    patience = after_misses(3, [*PROMPT, peer(SHARDS, b"slow", is_unresponsive=True)])
    assert not patience.stands_back
    patience.step(PROMPT, responded_at=1.0, now=1.0)
    assert patience.stands_back


def test_complete_recovery_ends_standing_back_and_shortens_the_wait_until_the_next_miss():
    patience = after_misses(3)
    patience.step(PROMPT, responded_at=3.0, now=3.0)
    assert (patience.stands_back, patience.timeout) == (True, 8)
    patience.step(PROMPT, responded_at=4.0, now=4.0)
    assert (patience.stands_back, patience.timeout) == (False, 4)
    patience.add_miss()
    patience.step(PROMPT, responded_at=4.0, now=8.0)
    assert (patience.stands_back, patience.timeout) == (True, 16)


def test_member_that_stands_back_polls_its_application_once_a_second():
    patience = after_misses(3)
    for now, must_poll, deadline in ((0.5, False, 1.0), (1.0, True, 2.0), (1.5, False, 2.0)):
        patience.step(PROMPT, responded_at=now, now=now)
        assert (patience.must_poll, patience.deadline) == (must_poll, deadline)


def time_of_recovery(patience, is_blocked):
    """Play an application that answers a poll as soon as it is not blocked."""
    responded_at, is_asked = 0.0, False
    for now in (tick / 4 for tick in range(1, 1000)):
        patience.step(PROMPT, responded_at, now)
        if not patience.stands_back:
            return now
        is_asked |= patience.must_poll
        if is_asked and not is_blocked(now):
            responded_at, is_asked = now, False
    return None


@pytest.mark.parametrize(("misses", "seconds"), [(3, 4), (4, 16), (5, 64), (50, 64)])
def test_recovery_takes_longer_after_each_relapse(misses, seconds):
    patience = after_misses(misses)
    assert seconds <= time_of_recovery(patience, lambda now: False) <= seconds + 1
    patience.step(PROMPT, responded_at=70.0, now=500.0)
    assert (patience.timeout, patience.must_poll, patience.deadline) == (4, False, inf)


@pytest.mark.parametrize("phase", [0, 0.25, 0.5, 0.75])
@pytest.mark.parametrize(("block", "recovers"), [(1, True), (3.75, True), (5, False), (13, False)])
def test_only_long_blocks_prevent_a_recovery(block, recovers, phase):
    recovered_at = time_of_recovery(after_misses(5), lambda now: (now + phase) % 14 < block)
    assert (recovered_at is not None) == recovers


@pytest.mark.extended
@pytest.mark.usefixtures("untraced")
@pytest.mark.parametrize("cleanup", [1.5, 3])
@pytest.mark.parametrize("up", [0.5, 2, 5])
@pytest.mark.parametrize("down", [4.5, 6, 20, 55])
def test_bounds_hold_beside_a_loop_that_keeps_blocking(down, up, cleanup):
    blocks = Fault("block", "a", down=down, up=up, times=12)
    absence = Fault("stop", "c", down=blocks.duration, at=3)
    check(Case(jobs=(Work(shards=6),), faults=(blocks, absence), cleanup=cleanup))
