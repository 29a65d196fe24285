"""Tests for the idle time, overlap and moves of scripted runs."""

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.cli.simulate import output
from gossipgroups.cli.simulate.document import build
from gossipgroups.cli.simulate.jobs import JobFigures, Spans, summarise_jobs
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.testing.history import JobChange, JobName, ProcessChange
from gossipgroups.testing.page.lanes import Lanes

JOB = JobName("workers", "", 1)
FAULTS = [{"cut": 1, "at": 10, "for": 30}, {"kill": "node1", "at": 20}]
SCENARIO = build({"nodes": 3, "fault": FAULTS, "duration": 50})


def figures_of(*script):
    """Return the figures of the steady state, the cut and the kill. Host "a" runs the shard at first."""
    lanes = Lanes()
    for time, host, change, *reason in [(-20, "a", "started"), *script]:
        at = time + SCENARIO.warm_up
        if change in ("started", "ended"):
            lanes.add(JobChange(at, host, JOB, 0, change, *reason))
        else:
            lanes.add(ProcessChange(at, host, change))
    return summarise_jobs(SCENARIO, lanes)[JOB][1:]


def test_interval_is_charged_to_the_action_before_its_beginning() -> None:
    steady, cut, kill = figures_of(
        *((12, "b", "started"), (22, "a", "ended")),
        *((23, "b", "ended"), (26, "b", "started")),
        (41, "b", "ended"),
    )
    assert steady == JobFigures()
    assert cut == JobFigures(idle=Spans(1, 9, 9, unfinished=1), overlap=Spans(1, 10, 10), moves=1)
    assert kill == JobFigures(idle=Spans(1, 3, 3))


def test_paused_owner_is_idle_and_overlaps_when_it_resumes() -> None:
    script = (10, "a", "paused"), (12, "b", "started"), (15, "a", "resumed"), (16, "a", "ended")
    assert figures_of(*script)[1] == JobFigures(Spans(1, 2, 2), Spans(1, 1, 1), moves=1)


def test_instant_handover_is_neither_idle_nor_an_overlap() -> None:
    script = (11, "a", "ended"), (11, "b", "started"), (12, "c", "started"), (12, "b", "ended")
    assert figures_of(*script)[1] == JobFigures(moves=2)


def test_shard_that_returned_is_not_idle() -> None:
    assert figures_of((11, "a", "ended", "returned")) == [JobFigures()] * 3


@given(st.lists(st.tuples(st.integers(0, 49), st.sampled_from("abc"), st.booleans())))
def test_totals_equal_a_count_of_every_second(toggles) -> None:
    running, paused, script, workers = {"a"}, set(), [], []
    for second in range(50):
        for _, host, is_pause in (toggle for toggle in toggles if toggle[0] == second):
            hosts, changes = (paused, ("paused", "resumed")) if is_pause else (running, ("started", "ended"))
            script.append((second, host, changes[host in hosts]))
            hosts ^= {host}
        workers.append(len(running - paused))
    phases = figures_of(*script)
    assert sum(phase.idle.total for phase in phases) == workers.count(0)
    assert sum(phase.overlap.total for phase in phases) == sum(count > 1 for count in workers)


def test_text_adds_up_a_long_list_of_jobs() -> None:
    jobs = {JobName("g", f"\x1b{key}", None): [JobFigures(moves=1)] * 4 for key in range(100)}
    summary = summarise(SCENARIO, Views(SCENARIO), Traffic(SCENARIO))
    text = output.report(SCENARIO, Result(1, "", {"g": summary}, jobs=jobs), "")
    assert text.partition("93 other jobs\n")[2].splitlines()[2].endswith(" 93")
    assert "\x1b" not in text
