"""A member whose event loop keeps missing grants lets others go first, unless they are slow too."""

import pytest

from gossipgroups.jobs.rules.patience import Patience
from sims.jobs import Case, Fault, Work, check
from tests.jobs.rules.stepping import SHARDS, peer

PROMPT = [peer(SHARDS)]


def after_misses(count, others=PROMPT):
    patience = Patience()
    for _ in range(count):
        patience.add_miss(0.0)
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


@pytest.mark.parametrize(("interval", "recovers_at"), [(1, 64), (4, 64), (6, None), (100, None)])
def test_member_recovers_only_after_a_minute_without_a_long_delay(interval, recovers_at):
    patience = after_misses(3)
    for now in range(1, 300):
        patience.step(PROMPT, responded_at=now - now % interval, now=now)
        has_recovered = recovers_at is not None and now >= recovers_at
        assert (patience.timeout, patience.stands_back) == ((1, False) if has_recovered else (8, True))


@pytest.mark.extended
@pytest.mark.usefixtures("untraced")
@pytest.mark.parametrize("cleanup", [1.5, 3])
@pytest.mark.parametrize("up", [0.5, 2, 5])
@pytest.mark.parametrize("down", [4.5, 6, 20, 55])
def test_bounds_hold_beside_a_loop_that_keeps_blocking(down, up, cleanup):
    blocks = Fault("block", "a", down=down, up=up, times=12)
    absence = Fault("stop", "c", down=blocks.duration, at=3)
    check(Case(jobs=(Work(shards=6),), faults=(blocks, absence), cleanup=cleanup))
