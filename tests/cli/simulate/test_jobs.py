"""Tests for the idle time, overlap, moves and ticks of scripted runs."""

from datetime import UTC, datetime

from hypothesis import given
from hypothesis import strategies as st

from gossipgroups.cli.simulate import output
from gossipgroups.cli.simulate.document import build
from gossipgroups.cli.simulate.jobs import JobFigures, JobReport, Spans, TickCounts, summarise_jobs
from gossipgroups.cli.simulate.result import Result
from gossipgroups.cli.simulate.summary import Traffic, summarise
from gossipgroups.cli.simulate.views import Views
from gossipgroups.testing.history import (
    ClockJump,
    JobChange,
    JobName,
    JobOffered,
    KeyListChange,
    ProcessChange,
    TickDue,
)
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
    return summarise_jobs(SCENARIO, lanes)[JOB].phases[1:]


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
    jobs = {
        JobName("g", f"\x1b{key}", None): JobReport("shards", 1, [JobFigures(moves=1)] * 4)
        for key in range(100)
    }
    missing = JobFigures(ticks=TickCounts(due=2, missed=1))
    jobs |= {JobName("g", f"report{key}", None): JobReport("ticks", 1, [missing] * 4) for key in range(5)}
    summary = summarise(SCENARIO, Views(SCENARIO), Traffic(SCENARIO))
    text = output.report(SCENARIO, Result(1, "", {"g": summary}, jobs=jobs), "")
    assert text.partition("93 other jobs\n")[2].splitlines()[2].endswith(" 93")
    assert text.partition("5 other periodic jobs\n")[2].splitlines()[2].split()[1:3] == ["10", "5"]
    assert "\x1b" not in text


# Ticks.


def ticks_of(*script):
    """Return the counts of the steady state, the cut and the kill. A tick is named by the time it is due."""
    lanes = Lanes()
    lanes.add(JobOffered(0, JOB, "ticks"))
    for time, *event in script:
        at = time + SCENARIO.warm_up
        match event:
            case ["due"]:
                lanes.add(TickDue(at, JOB, datetime.fromtimestamp(time, UTC)))
            case ["jump"]:
                lanes.add(ClockJump(at, datetime.fromtimestamp(time, UTC)))
            case [host, "paused"]:
                lanes.add(ProcessChange(at, host, "paused"))
            case [host, change, tick]:
                change, reason = ("started", "") if change == "started" else ("ended", change)
                lanes.add(JobChange(at, host, JOB, 0, change, reason, tick=datetime.fromtimestamp(tick, UTC)))
    phases = summarise_jobs(SCENARIO, lanes)[JOB].phases
    assert all(figures.idle == Spans() for figures in phases)
    return [figures.ticks for figures in phases[1:]]


def test_tick_is_missed_once_the_next_is_due_and_an_exception_completes_it() -> None:
    steady, cut, _ = ticks_of(
        *((1, "due"), (1, "a", "started", 1), (1, "a", "raised KeyError", 1)),
        *((11, "due"), (13, "due"), (15, "due"), (16, "b", "started", 15), (17, "b", "returned", 15)),
    )
    assert steady == TickCounts(due=1, longest_delay=0)
    assert cut == TickCounts(due=3, missed=2, longest_delay=1)


def test_interrupted_tick_is_charged_to_the_fault_whether_it_is_repeated_or_missed() -> None:
    interrupted = (9, "due"), (9, "a", "started", 9), (20, "a", "crashed", 9)
    steady, _, kill = ticks_of(*interrupted, (23, "b", "started", 9), (24, "b", "returned", 9))
    assert (steady, kill) == (TickCounts(due=1), TickCounts(repeated=1, longest_delay=14))
    steady, _, kill = ticks_of(*interrupted, (22, "due"), (23, "b", "started", 22))
    assert (steady, kill) == (TickCounts(due=1), TickCounts(due=1, missed=1, longest_delay=1))


def test_run_on_a_host_that_stays_paused_does_not_hide_a_missed_tick() -> None:
    script = (11, "due"), (11, "a", "started", 11), (12, "a", "paused"), (15, "due"), (15, "b", "started", 15)
    assert ticks_of(*script)[1] == TickCounts(due=2, missed=1, longest_delay=0)


def test_last_tick_waits_unless_it_is_due_as_the_run_ends() -> None:
    assert ticks_of((30, "due"))[2] == TickCounts(due=1, longest_delay=20, waiting=1)
    assert ticks_of((50, "due"))[2] == TickCounts()


def test_clock_jump_excuses_only_the_tick_that_could_still_have_started() -> None:
    script = (11, "due"), (12, "due"), (13, "jump"), (14, "due"), (14, "a", "started", 14)
    assert ticks_of(*script)[1] == TickCounts(due=3, missed=1, longest_delay=0)


# Keys.


def test_key_is_idle_only_while_it_is_listed() -> None:
    lanes, start = Lanes(), SCENARIO.warm_up
    for entry in (
        JobOffered(0, JOB, "keys"),
        KeyListChange(start + 1, "a", JOB, ["acme", "globex"], []),
        JobChange(start + 3, "a", JOB, 0, "started", key="acme"),
        KeyListChange(start + 5, "a", JOB, [], ["acme", "globex"]),
        JobChange(start + 6, "a", JOB, 0, "ended", "cancelled", key="acme"),
        KeyListChange(start + 45, "a", JOB, ["acme"], []),
    ):
        lanes.add(entry)
    report = summarise_jobs(SCENARIO, lanes)[JOB]
    idle = [figures.idle for figures in report.phases]
    assert (report.size, idle) == (2, [Spans(), Spans(2, 4, 6), Spans(1, 5, 5, unfinished=1), Spans()])
