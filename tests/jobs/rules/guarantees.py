"""The guarantees of jobs and shards, as checks on a played schedule, and the cases that they are tried on."""

from dataclasses import replace

from hypothesis import strategies as st

from gossipgroups import Majority
from gossipgroups.testing import Crash, Stop, Wait
from gossipgroups.testing.strategies import FAULTS, schedules
from tests.jobs.rules.trial import Disturb, Trial, Workload

CLEANUP = 2.0
"""The longest cleanup of a job, which is also all that `Majority.cleanup` allows."""
LONGEST_WAIT = 13.0
"""Long enough to detect a failure and to outlast a promise. Longer waits only cost CPU time."""
SHAPES = ((1, None), (2, None), (1, 7), (1, 2))
"""Numbers of keys and shards."""


def _schedules(count, faults):
    hosts = "abcde"[:count]
    disturbances = st.builds(
        Disturb,
        st.sampled_from(hosts),
        st.sampled_from(["cancel", "raise", "return", "leave"]),
        st.sampled_from([0.0, 0.5, 4.0]),
    )
    return schedules(list(hosts), faults=faults, also=disturbances, most=6)


@st.composite
def cases(draw, backend, *, has_majority=False, is_orderly=False):
    """Draw a workload and a schedule. Orderly ones have only stops, starts and crashes that peers notice."""
    count = draw(st.sampled_from([3, 3, 3, 4, 5]))
    schedule = draw(_schedules(count, [Stop, Crash] if is_orderly else FAULTS).filter(lambda one: one.steps))
    steps = [Crash(step.host) if is_orderly and isinstance(step, Crash) else step for step in schedule.steps]
    steps = [Wait(min(step.seconds, LONGEST_WAIT)) if isinstance(step, Wait) else step for step in steps]
    if has_majority:  # the first lease is granted 8.1 s after the start, and the first step is at 5 s
        steps.insert(0, Wait(draw(st.sampled_from([5.0, 3.1]))))
    workload = Workload(
        backend,
        *draw(st.sampled_from(SHAPES)),
        cleanup=draw(st.sampled_from([CLEANUP, 0.0])),
        majority=Majority(of=count, cleanup=CLEANUP) if has_majority else None,
        # A restarted sole seed and a member that restarts with it do not know the other members.
        has_one_seed=not is_orderly and draw(st.booleans()),
        stops_under_jobs=draw(st.booleans()),
    )
    return workload, replace(schedule, steps=tuple(steps))


def check_no_overlap(workload, schedule):
    trial = Trial(workload).play(schedule)
    assert not trial.overlaps(), "runs overlap"
    return trial


def _first_overlaps(trial):
    """Leave out an overlap that only continues, because the later owner repeats its job under one claim."""
    first = {}
    for old, new in trial.overlaps():
        first.setdefault((old, new.app, new.token), (old, new))
    return first.values()


def check_handover(workload, schedule):
    """An overlap begins only if one process, when it started its run, did not consider the other alive."""
    trial = Trial(workload).play(schedule)
    for old, new in _first_overlaps(trial):
        missed_old = old.app.node_id not in new.alive
        missed_new = new.app.born <= old.began and new.app.node_id not in old.alive
        assert missed_old or missed_new, f"runs overlap: {old} and {new}"
    return trial


def check_majority(workload, schedule):
    """Runs overlap only if a pause made one of them take longer to end than `Majority.cleanup` allows."""
    trial = Trial(workload).play(schedule)
    for old, new in trial.overlaps():
        longest = workload.cleanup + max(old.paused, new.paused)
        assert longest > workload.majority.cleanup, f"runs overlap: {old} and {new}"
    return trial
