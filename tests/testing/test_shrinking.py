"""A failing schedule shrinks to the steps that matter, in few plays. Predicates stand in for the programs."""

from contextlib import suppress
from dataclasses import dataclass
from itertools import accumulate

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st
from hypothesis.database import InMemoryExampleDatabase
from hypothesis.stateful import RuleBasedStateMachine, rule, run_state_machine_as_test

from gossipgroups.testing import Crash, Partition, Pause, Schedule, Start, Step, Stop, Wait
from gossipgroups.testing.edits import Draft, edits_of
from gossipgroups.testing.shrinking import SCHEDULES_WITH_FLAGS
from gossipgroups.testing.strategies import FAULTS, PATIENT, schedules

pytestmark = pytest.mark.usefixtures("untraced")
HOSTS = ("alpha", "beta", "gamma")
MOST_PLAYS = 60


def shrink(strategy, fails, number=0, database=None):
    """Return what a test is given from its first failure on. Hypothesis reports the last value."""
    played = []

    @settings(PATIENT, derandomize=False, database=database, max_examples=1000)
    @given(strategy)
    def check(value):
        if played or fails(value):
            played.append(value)
        assert not fails(value)

    with suppress(AssertionError):
        (seed(number)(check) if database is None else check)()
    return played


def timed(schedule):
    """Return the steps other than waits, each with its time."""
    times = accumulate(step.seconds if isinstance(step, Wait) else 0 for step in schedule.steps)
    pairs = zip(times, schedule.steps, strict=True)
    return [(round(time, 4), step) for time, step in pairs if not isinstance(step, Wait)]


def has(kind):
    return lambda schedule: any(isinstance(step, kind) for step in schedule.steps)


def stops_during_its_start(schedule):
    steps = timed(schedule)
    return any(
        isinstance(start, Start) and stop == Stop(start.host) and 0.25 <= round(later - time, 4) < 0.55
        for time, start in steps
        for later, stop in steps
    )


def crashes_in_one_phase(schedule):
    return any(
        isinstance(step, Crash) and 3.15 <= round(time % 4.2, 4) < 3.45 for time, step in timed(schedule)
    )


def has_a_long_partition(schedule):
    steps = timed(Schedule(HOSTS, (*schedule.steps, None)))
    end, _ = steps[-1]
    return any(isinstance(step, Partition) and round(end - time, 4) >= 5 for time, step in steps)


BUGS = {
    stops_during_its_start: [Start, Wait, Stop],
    crashes_in_one_phase: [Wait, Crash],
    has_a_long_partition: [Partition, Wait],
}


@pytest.mark.long
@pytest.mark.parametrize(
    ("fails", "number"),
    [
        pytest.param(fails, number, marks=() if index == number == 0 else pytest.mark.extended)
        for index, fails in enumerate(BUGS)
        for number in range(4)
    ],
)
def test_failure_shrinks_to_the_steps_that_matter_in_few_plays(fails, number):
    *others, smallest = shrink(schedules(HOSTS), fails, number)
    assert [type(step) for step in smallest.steps] == BUGS[fails]
    assert smallest.seed == 0
    assert all(step.seconds == round(step.seconds, 2) for step in smallest.steps if isinstance(step, Wait))
    assert len(others) <= MOST_PLAYS
    # Hypothesis has not wandered off to another example.
    assert {schedule.seed for schedule in others} == {others[0].seed, 0}


@pytest.mark.long
@pytest.mark.parametrize("number", range(2))
def test_failure_that_any_exit_causes_shrinks_to_the_same_crash_at_once(number):
    played = shrink(schedules(HOSTS), has(Crash | Stop), number)
    assert played[-1] == Schedule(HOSTS, (Crash("alpha"),))
    assert len(played) <= 10


def test_seed_stays_if_the_failure_needs_it():
    first, *_, smallest = shrink(schedules(HOSTS, most=1), lambda schedule: schedule.seed > 100)
    assert smallest == Schedule(HOSTS, (), first.seed)


@pytest.mark.long
def test_outage_shrinks_to_a_lost_machine_only_if_crashes_are_allowed():
    def fails(schedule):
        return has_a_long_partition(schedule) or schedule.steps == (Crash("beta", silent=True),)

    assert shrink(schedules(HOSTS, most=1), fails)[-1].steps == (Crash("beta", silent=True),)
    assert shrink(schedules(HOSTS, faults=[Partition], most=1), fails)[-1].steps[1:] == (Wait(5.0),)


@pytest.mark.long
def test_schedule_and_the_other_arguments_all_shrink():
    arguments = st.tuples(st.integers(0, 1000), schedules(HOSTS, most=2), st.lists(st.integers(0, 1000)))
    played = shrink(arguments, lambda each: each[0] >= 50 and has(Pause)(each[1]) and len(each[2]) >= 2)
    assert played[-1] == (50, Schedule(HOSTS, (Pause("alpha"),)), [0, 0])


@pytest.mark.long
@pytest.mark.parametrize("count", [50, 400, pytest.param(1000, marks=pytest.mark.extended)])
def test_example_with_many_schedules_passes_the_health_checks(count):
    variety = []

    @settings(max_examples=12, database=None)
    @given(st.lists(schedules(HOSTS), min_size=count, max_size=count))
    def collect(drawn):
        variety.append(len({schedule.steps for schedule in drawn}))

    collect()
    assert sum(different > count / 2 for different in variety) >= 6


@pytest.mark.long
def test_stateful_machine_draws_a_schedule_in_each_of_its_steps():
    runs = []

    class Machine(RuleBasedStateMachine):
        def __init__(self):
            super().__init__()
            runs.append([])

        @rule(schedule=schedules(HOSTS))
        def collect(self, schedule):
            runs[-1].append(schedule)

    run_state_machine_as_test(Machine, settings=settings(max_examples=20, stateful_step_count=100))
    assert max(map(len, runs)) == 100


@pytest.mark.long
def test_second_schedule_of_an_example_shrinks_like_the_first():
    strategy = schedules(HOSTS, most=2)
    played = shrink(st.tuples(strategy, strategy), lambda pair: has(Pause)(pair[1]))
    assert played[-1] == (Schedule(HOSTS), Schedule(HOSTS, (Pause("alpha"),)))


@pytest.mark.extended
def test_schedule_without_flags_loses_the_steps_after_its_failure():
    strategies = [schedules(HOSTS, most=0)] * SCHEDULES_WITH_FLAGS + [schedules(HOSTS)]
    *_, last = shrink(st.tuples(*strategies), lambda drawn: has(Pause)(drawn[-1]))[-1]
    assert isinstance(last.steps[-1], Pause)


@dataclass(frozen=True, repr=False)
class Submit(Step):
    """Its list makes it unhashable."""

    items: list


@pytest.mark.long
def test_custom_steps_shrink_only_as_their_own_strategy_does():
    def fails(schedule):
        is_submitted = any(isinstance(step, Submit) and step.items for step in schedule.steps)
        return is_submitted and has(Crash)(schedule)

    also = st.builds(Submit, st.lists(st.integers(0, 9), max_size=2)) | st.just(Crash("gamma", silent=True))
    smallest = shrink(schedules(HOSTS, faults=[Pause], also=also, most=2), fails)[-1]
    assert sorted(smallest.steps, key=repr) == [Crash("gamma", silent=True), Submit([0])]


def test_next_run_repeats_the_shrunk_failure_from_the_database():
    strategy, database = schedules(HOSTS, most=1), InMemoryExampleDatabase()
    smallest = shrink(strategy, has(Pause), database=database)[-1]
    assert shrink(strategy, has(Pause), database=database)[0] == smallest


def test_failure_advises_an_upgrade_of_an_old_hypothesis(monkeypatch):
    monkeypatch.setattr("hypothesis.__version_info__", (6, 115, 0))

    @given(schedules(HOSTS))
    def check(schedule):
        assert schedule.steps

    with pytest.raises(AssertionError) as failure:
        check()
    assert "unable to shrink a schedule; upgrade it" in "\n".join(failure.value.__notes__)


def test_removing_steps_leaves_the_others_at_their_times():
    actions = [0.5, Stop("beta"), 1.25, Start("beta"), Pause("alpha"), 0.0001, Crash("gamma"), 20.0]
    draft = Draft.from_actions(actions, seed=1)
    original = timed(draft.to_schedule(HOSTS))
    removals = [each for edit in edits_of(draft, [Stop], HOSTS) if None in (each := edit(draft)).steps]
    assert len(removals) == 2 + 4
    for candidate in removals:
        assert set(timed(candidate.to_schedule(HOSTS))) < set(original)
        assert sum(candidate.waits) == pytest.approx(sum(draft.waits))


def test_no_edit_puts_a_fault_on_a_spare_host():
    draft = Draft.from_actions([Crash("gamma"), 1.0, Pause("beta")], seed=1)
    for edit in edits_of(draft, FAULTS, targets=HOSTS[1:]):
        assert all(step.host != "alpha" for step in edit(draft).steps if step is not None)
