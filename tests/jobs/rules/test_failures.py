"""The penalty of a node whose job has raised, and the backoff of each shard."""

from math import inf

import pytest

from gossipgroups.jobs.rules.failures import Failures
from gossipgroups.jobs.rules.record import MAX_PENALTY
from tests.jobs.rules.stepping import SHARDS, peer


def fail(failures, now, *others):
    """Raise once, and return the length of the penalty."""
    failures.add()
    failures.step(others, now)
    return failures.deadline - now


def rest(failures, shard, now):
    """Delay a shard, and return for how long."""
    failures.delay(shard, now)
    failures.step([], now)
    assert failures.resting == 1 << shard
    return failures.deadline - now


def test_nothing_is_held_against_a_new_node():
    failures = Failures()
    assert (failures.penalty, failures.resting, failures.deadline) == (0, 0, inf)


def test_successive_penalties_grow_up_to_a_limit():
    failures, lengths = Failures(), []
    for now in range(0, 1800, 300):
        failures.step([], now)
        lengths.append(fail(failures, now))
    assert lengths == [1, 4, 16, 64, 256, 256]


def test_exceptions_during_one_penalty_are_one_incident():
    failures = Failures()
    assert [fail(failures, now) for now in (0.0, 0.5, 1.0)] == [1, 1, 1]


@pytest.mark.parametrize(("quiet", "length"), [(600, 4), (601, 1)])
def test_penalties_start_again_after_ten_quiet_minutes(quiet, length):
    failures = Failures()
    fail(failures, 0)
    failures.step([], 1)
    assert (failures.penalty, failures.deadline) == (0, 601)
    assert fail(failures, 1 + quiet) == length


def test_ten_quiet_minutes_also_end_a_series_of_penalties():
    failures, lengths = Failures(), []
    for now in (0, 100, 200, 1000):
        failures.step([], now)
        lengths.append(fail(failures, now))
    assert lengths == [1, 4, 16, 1]


def test_shards_that_have_raised_are_remembered_until_the_penalty_ends():
    failures = Failures()
    for shard in (0, 2):
        failures.delay(shard, 0)
        fail(failures, 0)
    assert failures.raised == 0b101
    failures.step([], failures.deadline)
    assert (failures.penalty, failures.raised) == (0, 0)


@pytest.mark.parametrize(("highest", "penalty"), [(0, 1), (3, 4), (MAX_PENALTY, MAX_PENALTY)])
def test_node_ranks_behind_the_candidates_that_failed_earlier(highest, penalty):
    failures = Failures()
    fail(failures, 0, peer(SHARDS, penalty=highest), peer(SHARDS, b"other", is_candidate=False, penalty=9))
    assert failures.penalty == penalty


def test_backoff_doubles_for_each_shard_up_to_a_minute():
    failures = Failures()
    assert [rest(failures, 2, now) for now in range(0, 800, 100)] == [1, 2, 4, 8, 16, 32, 60, 60]
    assert rest(failures, 3, 800) == 1


@pytest.mark.parametrize(("quiet", "delay"), [(600, 2), (601, 1)])
def test_backoff_starts_again_after_ten_quiet_minutes(quiet, delay):
    failures = Failures()
    rest(failures, 0, 0)
    assert rest(failures, 0, 1 + quiet) == delay


@pytest.mark.parametrize(("shard", "run_time", "delay"), [(0, 59, 2), (0, 60, 1), (1, 60, 2)])
def test_backoff_starts_again_after_a_run_as_long_as_the_longest_delay(shard, run_time, delay):
    failures = Failures()
    rest(failures, 0, 0)
    failures.note_run(shard, run_time)
    assert rest(failures, 0, 100) == delay


def test_long_run_ends_neither_a_current_delay_nor_a_series_of_penalties():
    failures = Failures()
    failures.delay(0, 0)
    fail(failures, 0)
    failures.note_run(0, 100)
    failures.step([], 0.5)
    assert failures.resting == 0b1
    failures.step([], 100)
    assert fail(failures, 100) == 4


RUNS, WAITS = peer(SHARDS, running=0b1), peer(SHARDS, waiting=0b1)


@pytest.mark.parametrize(
    ("seen", "delay"),
    [
        pytest.param({10: RUNS, 40: RUNS, 70: WAITS}, 1, id="long run"),
        pytest.param({10: RUNS, 69: WAITS}, 2, id="short run"),
        pytest.param({10: WAITS, 90: WAITS}, 2, id="long wait"),
        pytest.param({10: RUNS, 50: WAITS, 51: RUNS, 90: WAITS}, 2, id="crash loop"),
        pytest.param({10: RUNS, 50: peer(SHARDS, b"other", running=0b1), 90: WAITS}, 2, id="two peers"),
        pytest.param({10: peer(SHARDS, running=0b10), 90: WAITS}, 2, id="another shard"),
    ],
)
def test_backoff_starts_again_after_a_long_run_on_a_peer(seen, delay):
    failures = Failures()
    rest(failures, 0, 0)
    for now, other in seen.items():
        failures.step([other], now)
    assert rest(failures, 0, 100) == delay
