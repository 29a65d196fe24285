"""Jobs stay safe, available, balanced and stable under each kind of fault.

`python -m sims.jobs` searches further schedules.
"""

import pytest

from sims.ageing.past import Past
from sims.jobs import Case, Fault, Majority, Work, breaks, check
from sims.jobs.plain.cases import LONG_FAULT, SCENARIOS, draw

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("untraced")]


@pytest.mark.extended
@pytest.mark.parametrize("scenario", SCENARIOS)
def test_bounds_hold_in_a_drawn_case(scenario):
    seed = SCENARIOS.index(scenario)
    preset, has_majority = ["lan", "wan"][seed % 2], seed % 4 >= 2  # the four combinations take turns
    check(draw(seed, has_majority=has_majority, preset=preset, is_long=False))


CASES = {
    "crash loop": Case(faults=(Fault("crash", "a", down=35, up=5, times=30),), preset="wan"),
    "broken member": Case(faults=(Fault("raise", "a", down=LONG_FAULT),), preset="wan"),
    "busy standby": Case("abcd", faults=(Fault("busy", "a", down=45), Fault("stop", "b", down=40, at=3))),
    "lost host of many members": Case(faults=(Fault("vanish", "a", down=30),), hosted={"a": 20}),
    "long pause": Case(jobs=(Work(shards=12),), faults=(Fault("pause", "a", down=15),)),
    "returning member that claims a shard before it meets its successor": Case(
        jobs=(Work("0"), Work("1", 3)), faults=(Fault("isolate", "b", 5.68, 0.73, at=0.42),), seed=600408
    ),
    "successor that learns the last token only from standbys": Case(
        "abcd",
        (Work("0", min_members=3),),
        (Fault("crash", "b", down=0.09), Fault("crash", "a", down=0.09)),
        seeds="ba",
        clock_offsets={"a": -61944.5, "b": -17333.6, "c": 21128.4, "d": 57494.1},
        seed=700722,
    ),
    "poisoned shard that only a failed member has room for": Case(
        jobs=(Work("0", 5),), faults=(Fault("poison", down=4.84, up=7.16, times=3),), limits={"b": 2}, seed=68
    ),
    "poisoned shard beside another job": Case(
        jobs=(Work("0", 5), Work("9", 3)), faults=(Fault("poison", down=20),)
    ),
    "member that recovers beside a poisoned shard, and is slow to start its share": Case(
        jobs=(Work("0", 12),),
        faults=(Fault("poison", down=700), Fault("raise", "c", down=100, up=40, times=3, at=30)),
        preset="wan",
        seed=2,
    ),
}


@pytest.mark.parametrize("name", CASES)
def test_bounds_hold(name):
    check(CASES[name])


@pytest.mark.stored_output
def test_idle_bound_holds_after_all_members_have_raised():
    faults = tuple(Fault("raise", host, down=25) for host in "abc")
    case = Case(jobs=(Work("0", 12),), faults=faults, limits=dict.fromkeys("abc", 6), seed=3)
    assert not breaks(case, "idle")


@pytest.mark.stored_output
@pytest.mark.xfail(
    reason="after all owners of an old cluster have restarted together, a successor whose clock is hours "
    "behind can draw its token before it has seen an earlier one. No rule prevents that, although "
    "this schedule no longer shows it",
    raises=AssertionError,
    strict=False,
)
def test_tokens_grow_if_owners_with_different_clocks_restart_together():
    case = Case(
        "abcd",
        jobs=(Work("0", 2, min_members=3),),
        faults=(Fault("crash", "d", down=0.09), Fault("crash", "a", down=0.09)),
        preset="wan",
        seeds="da",
        cleanup=1.5,
        weights={"a": 2, "b": 1, "c": 1, "d": 2},
        clock_offsets={"a": -62751.0, "b": 41070.9, "c": -37099.5, "d": 54676.7},
        seed=217737837,
        past=Past(departed=1, forgetful=(1,), forget_after=60.0, retuned=(1,)),
    )
    assert not breaks(case, "tokens")


@pytest.mark.parametrize("lifetime", [4.0, 4.5, 5.0, 5.5, 6.0, 6.5, 7.0, 7.5])
def test_bounds_hold_if_successors_are_lost_while_they_wait_for_votes(lifetime):
    """The lifetimes end before, at and after the expiry of the promises to the first owner."""
    work = Work(shards=3, majority=Majority(of=3))
    check(Case(jobs=(work,), faults=(Fault("vanish", "b", down=4, up=lifetime, times=3),)))


def test_case_is_replayed_exactly_from_its_repr():
    case = draw(SCENARIOS.index("crash"), is_long=False)
    first, second = check(case), check(eval(repr(case)))  # noqa: S307
    assert [(repr(run), run.token) for run in first.runs] == [(repr(run), run.token) for run in second.runs]


def test_check_names_the_broken_measure():
    with pytest.raises(AssertionError, match=r"(?m)^formation: inf exceeds"):
        check(Case(jobs=(Work(min_members=4),)))
