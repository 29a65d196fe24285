"""Which of two functions keeps a job that has no key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.jobs.rules.clashes import clash, loses_clash, make_fingerprint, without_opponents
from gossipgroups.jobs.rules.record import MAX_FINGERPRINT
from tests.jobs.rules.stepping import SHARDS, holding, peer

LOW, HIGH = sorted(make_fingerprint(name, "") for name in ("app:remind", "app:back_up"))
STAGES = [{}, {"waiting": 1}, {"running": 1, "fence": 5, "epoch": 5}, {"fence": 5, "epoch": 5}]
"""The successive states of a caller, up to the end of its run."""


def caller(fingerprint, **fields):
    return peer(SHARDS, fingerprint=fingerprint, **fields)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (("app:run", "shop"), ("app:run", "shop"), False),
        (("app:run", "shop"), ("app:walk", "shop"), True),
        (("app:run", "shop"), ("app:run", "bank"), True),
        (("app:run", "shop"), ("app:run", ""), False),
        (("app:<lambda>", "", "v1", "7"), ("app:<lambda>", "", "v1", "8"), True),
        (("app:<lambda>", "", "v1", "7"), ("app:<lambda>", "", "v2", "8"), False),
        (("app:<lambda>", "", "v1", "7"), ("app:<lambda>", "", "", "8"), False),
    ],
)
def test_fingerprints_clash_only_if_the_functions_must_differ(first, second, expected):
    first, second = make_fingerprint(*first), make_fingerprint(*second)
    assert clash(first, second) is clash(second, first) is expected
    assert not clash(first, b"")
    assert len(first) <= MAX_FINGERPRINT


@pytest.mark.parametrize(("own", "other"), [(LOW, HIGH), (HIGH, LOW)])
def test_later_caller_loses_even_if_the_job_is_idle(own, other):
    assert loses_clash(caller(own).claim, [caller(other)], is_published=False)


@pytest.mark.parametrize("stage", STAGES[2:])
def test_function_that_has_run_stays_on_its_owner_and_its_standbys(stage):
    assert not loses_clash(caller(HIGH, **stage).claim, [caller(LOW)], is_published=True)
    for is_published in (False, True):
        assert not loses_clash(
            caller(HIGH).claim, [caller(LOW), caller(HIGH, **stage)], is_published=is_published
        )


@given(st.sampled_from(STAGES), st.sampled_from(STAGES))
def test_exactly_one_of_two_published_callers_loses(first, second):
    low, high = caller(LOW, **first), caller(HIGH, **second)
    assert loses_clash(low.claim, [high], is_published=True) != loses_clash(
        high.claim, [low], is_published=True
    )


@given(st.data())
def test_outdated_views_never_make_both_lose(data):
    stages = [data.draw(st.integers(0, len(STAGES) - 1)) for _ in range(2)]
    views = [data.draw(st.integers(0, stage)) for stage in stages]
    low_loses = loses_clash(
        caller(LOW, **STAGES[stages[0]]).claim, [caller(HIGH, **STAGES[views[1]])], is_published=True
    )
    high_loses = loses_clash(
        caller(HIGH, **STAGES[stages[1]]).claim, [caller(LOW, **STAGES[views[0]])], is_published=True
    )
    assert not (low_loses and high_loses)


@pytest.mark.parametrize("other", [caller(b"", running=1), caller(LOW, running=1, has_returned=True)])
def test_unknown_or_finished_function_refuses_nobody(other):
    assert not loses_clash(caller(HIGH).claim, [other], is_published=False)


def test_opponent_gets_no_shards_but_keeps_its_own_until_they_end():
    claimant, _ = holding(SHARDS, without_opponents(LOW, [caller(HIGH, running=0b0001)]))
    assert claimant.claim.running == 0b1110
    assert without_opponents(LOW, [caller(LOW), caller(b"")]) == [caller(LOW), caller(b"")]
