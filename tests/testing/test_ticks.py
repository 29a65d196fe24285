"""Every periodic job ticks in a play, and the wall clocks move only as far as that needs."""

import asyncio
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import pairwise, product

import pytest
from hypothesis import Phase, given, settings

import gossipgroups as gg
from gossipgroups.testing import BadLines, Crash, Off, Schedule, Start, Step, Tick, Wait
from gossipgroups.testing.clocks import WALL_TIME_AT_ZERO
from gossipgroups.testing.strategies import PATIENT, schedules
from tests.testing import nightly_bugs
from tests.testing.alike import BACKENDS, Program, Row

pytestmark = pytest.mark.long

HOSTS = ("alpha", "beta", "gamma")
NIGHTLY = "0 3 * * *"
FIRST_NIGHT = datetime(2023, 11, 15, 3, tzinfo=UTC)


class Jobs:
    """A program with a periodic job for each keyword. It records the runs."""

    def __init__(self, *, run_time=0.0, delay=0.0, **schedules):
        self.schedules, self.run_time, self.delay = schedules, run_time, delay
        self.ticks = {key: [] for key in schedules}
        self.wall_times = {key: [] for key in schedules}
        self.running = set()

    async def run(self, key, tick):
        self.ticks[key].append(tick)
        self.wall_times[key].append(time.time())
        self.running.add(key)
        await asyncio.sleep(self.run_time)
        self.running.discard(key)

    async def program(self, host):
        async with gg.get_coordinator() as coordinator, asyncio.TaskGroup() as tasks:
            await coordinator.join_group("workers", create=True)
            await asyncio.sleep(self.delay)
            for key, schedule in self.schedules.items():
                tasks.create_task(
                    gg.run_every(coordinator, "workers", schedule, partial(self.run, key), key=key)
                )

    def play(self, *steps, seed=0, within=4, **checks):
        Schedule(HOSTS, steps, seed).play(self.program, backend="asyncio", within=within, **checks)
        return self


@dataclass(frozen=True, repr=False)
class Call(Step):
    function: object

    def take(self, cluster):
        self.function(cluster)


def clock_advance():
    return time.time() - time.monotonic() - WALL_TIME_AT_ZERO


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("schedule", ["45s", "10m", NIGHTLY, "0 0 29 2 *"])
def test_job_ticks_once_and_on_time_without_any_step(backend, schedule):
    def job(tick):
        yield f"{time.time() - tick.timestamp():.0f} s late"

    events = []
    program = getattr(Program(Row([], job=job, schedule=schedule), events.append), backend)
    Schedule(HOSTS).play(program, backend=backend, after_calm=lambda up: events, within=2)
    assert events == ["0 s late"]


@pytest.mark.parametrize("backend", BACKENDS)
@pytest.mark.parametrize("steps", [(), (Crash("alpha"),), (Tick(), Wait(1), Crash("alpha"))], ids=str)
def test_job_that_always_raises_fails_the_play(backend, steps):
    def job(tick):
        yield 0.1
        raise KeyError("slots")

    program = getattr(Program(Row([], job=job, schedule=NIGHTLY), print), backend)
    with pytest.raises(AssertionError, match=r"job 'job' of 'workers' .* raised, first KeyError"):
        Schedule(HOSTS, steps).play(program, backend=backend, within=2)


class Broken(Jobs):
    async def run(self, key, tick):
        await super().run(key, tick)
        raise KeyError("slots")


def test_job_that_raises_after_minutes_fails_a_short_play():
    with pytest.raises(AssertionError, match="each of its runs raised"):
        Schedule(("alpha",)).play(Broken(report=NIGHTLY, run_time=200).program, backend="asyncio", within=0)


def test_job_that_never_ends_causes_a_warning():
    with pytest.warns(RuntimeWarning, match="job 'report' of 'workers' was not tested, because no run"):
        Schedule(("alpha",)).play(Jobs(report=NIGHTLY, run_time=1e6).program, backend="asyncio", within=0)


@pytest.mark.parametrize(("step", "run_time"), [(Off("alpha"), 0), (BadLines(latency=0.01), 6)], ids=str)
def test_job_that_always_raises_causes_a_warning_if_a_fault_may_be_the_reason(step, run_time):
    with pytest.warns(RuntimeWarning, match="each of its runs raised"):
        Broken(report=NIGHTLY, run_time=run_time).play(step)


def test_job_that_raises_once_gets_another_tick():
    class Flaky(Jobs):
        async def run(self, key, tick):
            await super().run(key, tick)
            if len(self.ticks[key]) == 1:
                raise ConnectionError

    assert Flaky(report=NIGHTLY).play().ticks["report"] == [FIRST_NIGHT, FIRST_NIGHT + timedelta(days=1)]


@pytest.mark.parametrize("steps", [(), (Wait(3), Tick())], ids=str)
@pytest.mark.parametrize("order", [1, -1])
def test_all_jobs_tick_once_after_a_single_jump(steps, order):
    listed = [("report", NIGHTLY), ("prune", "30 4 * * SUN"), ("refresh", "7m")]
    jobs, advances = Jobs(**dict(listed[::order])), set()
    jobs.play(*steps, always=lambda up: advances.add(round(clock_advance(), 3)))
    assert [len(ticks) for ticks in jobs.ticks.values()] == [1, 1, 1]
    assert len(advances) == 1


@pytest.mark.parametrize(("schedule", "steps"), [("1s", (Tick(),)), ("20s", (Tick(),)), ("1m", (Wait(40),))])
def test_clocks_stay_if_the_tick_comes_by_itself(schedule, steps):
    jobs = Jobs(job=schedule).play(*steps, final=lambda up: clock_advance() == pytest.approx(0, abs=1e-3))
    assert jobs.ticks["job"]


@pytest.mark.parametrize("ready", [None, lambda up: time.monotonic() > 35], ids=["at once", "when ready"])
@pytest.mark.parametrize("steps", [(), (Wait(2), Tick(), Wait(2)), (Tick(early=1),)], ids=str)
def test_durations_and_ages_on_the_wall_clock_are_true_beside_a_nightly_job(steps, ready):
    jobs = Jobs(report=NIGHTLY, beat="1s")
    beats = jobs.wall_times["beat"]
    jobs.play(*steps, ready=ready, always=lambda up: 0 <= time.time() - beats[-1] < 2)
    assert jobs.ticks["report"] == [FIRST_NIGHT]
    assert max(later - earlier for earlier, later in pairwise(beats)) < 2


@pytest.mark.parametrize("seed", range(6))
def test_no_job_runs_before_the_jump(seed):
    advances = set()

    async def relay():
        advances.add(round(clock_advance()))
        await asyncio.Event().wait()

    async def program(host):
        async with gg.get_coordinator() as coordinator:
            await coordinator.join_group("workers", create=True)
            await asyncio.gather(
                gg.run_in_one(coordinator, "workers", relay, key="relay"),
                gg.run_every(coordinator, "workers", "7m", lambda tick: asyncio.sleep(0), key="refresh"),
                gg.run_every(coordinator, "workers", NIGHTLY, lambda tick: asyncio.sleep(0), key="report"),
            )

    schedule = Schedule(HOSTS, seed=seed)
    schedule.play(program, backend="asyncio", within=0, final=lambda up: advances == {round(clock_advance())})


def test_overdue_tick_is_awaited_without_a_jump():
    reboots = [step for host in HOSTS[:2] for step in (Crash(host, silent=True), Start(host))]
    for seed in range(4):
        jobs = Jobs(report=NIGHTLY).play(Tick(early=1), *reboots, seed=seed, within=0)
        assert jobs.ticks["report"] == [FIRST_NIGHT]


def test_tick_that_raises_before_the_program_is_ready_proves_nothing():
    Broken(report=NIGHTLY).play(Crash("alpha"), ready=lambda up: time.monotonic() > 8)
    with pytest.raises(AssertionError, match="each of its runs raised"):
        Broken(report=NIGHTLY).play(ready=lambda up: time.monotonic() > 8)


def test_step_that_sets_the_clocks_gets_only_its_own_night():
    @dataclass(frozen=True, repr=False)
    class NextDay(Step):
        def take(self, cluster):
            for host in HOSTS:
                cluster.network.set_clock_offset(host, 86400)

    assert Jobs(report=NIGHTLY).play(NextDay()).ticks["report"] == [FIRST_NIGHT]


def test_job_that_is_offered_late_ticks():
    assert Jobs(report=NIGHTLY, delay=20).play(Wait(20)).ticks["report"] == [FIRST_NIGHT]


def test_job_ticks_although_its_planned_tick_passed_while_all_hosts_were_down():
    jobs = Jobs(report=NIGHTLY)
    steps = (*map(Crash, HOSTS), Tick(), Wait(1), *map(Start, HOSTS))
    jobs.play(*steps, within=10, after_calm=lambda up: len(jobs.ticks["report"]) == 1)


def test_restart_of_the_only_host_before_the_planned_tick_moves_no_clock():
    """The timetables count whole milliseconds, so the calls come at each fraction of one."""
    for delay, down_time in product([0.0001, 0.0004, 0.0006, 0.0009], repeat=2):
        jobs = Jobs(report=NIGHTLY, delay=delay)
        steps = (Crash("alpha"), Wait(down_time), Start("alpha"), Wait(1), Tick())
        Schedule(("alpha",), steps).play(jobs.program, backend="asyncio", within=0)
        assert jobs.ticks["report"] == [FIRST_NIGHT]


@pytest.mark.parametrize("schedule", ["3s", NIGHTLY])
@pytest.mark.parametrize("early", [0, 0.2, 40])
def test_next_step_meets_each_tick(schedule, early):
    jobs, seen = Jobs(job=schedule, run_time=0.01), []
    look = Call(lambda cluster: seen.append((time.time(), bool(jobs.running))))
    jobs.play(*[Tick(early=early), look, Wait(early + 1)] * 3)
    ticks = [tick.timestamp() for tick in jobs.ticks["job"]]
    assert len(seen) == 3
    for wall_time, is_running in seen:
        assert min(abs(tick - early - wall_time) for tick in ticks) < 0.01
        assert is_running == (early == 0)


def test_week_of_ticks_has_seven_nights():
    ticks = Jobs(report=NIGHTLY).play(*[Tick()] * 7).ticks["report"]
    assert ticks == [FIRST_NIGHT + timedelta(days=day) for day in range(7)]


def test_steps_that_set_the_clocks_themselves_still_give_seven_nights():
    def set_clocks(night, cluster):
        for host in HOSTS:
            cluster.network.set_clock_offset(host, night.timestamp() - 2 - time.time())

    nights = [FIRST_NIGHT + timedelta(days=day) for day in range(7)]
    steps = [step for night in nights for step in (Call(partial(set_clocks, night)), Wait(4))]
    assert Jobs(report=NIGHTLY).play(*steps).ticks["report"] == nights


@pytest.mark.parametrize(
    ("step", "seed", "expected"), [(Tick(), 0, "prune"), (Tick(), 1, "report"), (Tick("report"), 0, "report")]
)
def test_key_or_seed_chooses_the_job(step, seed, expected):
    jobs, seen = Jobs(report=NIGHTLY, prune="30 4 * * SUN", run_time=1), set()
    jobs.play(step, Call(lambda cluster: seen.update(jobs.running)), seed=seed)
    assert seen == {expected}


def test_unknown_key_is_refused():
    with pytest.raises(gg.InvalidValue, match=r"cannot make job 'reprot' tick.*\('report'\)"):
        Jobs(report=NIGHTLY).play(Tick("reprot"))


def test_class_in_place_of_a_step_is_refused():
    with pytest.raises(gg.InvalidValue, match=r"write Tick\(…\)"):
        Jobs(report=NIGHTLY).play(Tick)


@pytest.mark.parametrize("arguments", [{"key": 3}, {"early": -1}, {"early": "1s"}], ids=str)
def test_invalid_tick_is_refused(arguments):
    with pytest.raises(gg.InvalidValue, match=f"Tick.{next(iter(arguments))} must be"):
        Tick(**arguments)


def test_tick_takes_no_time_without_a_periodic_job():
    Jobs(delay=1e6).play(Tick(), within=0, final=lambda up: time.monotonic() < 6)


@pytest.mark.parametrize("bug", nightly_bugs.BUGS)
def test_crash_during_a_tick_exposes_the_bug_whichever_host_runs_it(bug):
    failures = 0
    for host in HOSTS:
        try:
            nightly_bugs.play(Schedule(HOSTS, (Tick(), Wait(1), Crash(host))), bug, within=5)
        except AssertionError:
            failures += 1
    assert failures == 1


def search(bill, examples):
    @settings(PATIENT, max_examples=examples, phases=[Phase.generate])
    @given(schedules(HOSTS))
    def play(schedule):
        nightly_bugs.play(schedule, bill)

    play()


@pytest.mark.extended
@pytest.mark.parametrize("bug", nightly_bugs.BUGS)
def test_default_search_finds_the_bug(bug):
    """It usually takes under 20 examples. The limit is so high that no seed should miss."""
    with pytest.raises(AssertionError, match="each_customer_is_billed_once"):
        search(bug, 300)


@pytest.mark.extended
def test_default_search_passes_the_correct_job():
    search(nightly_bugs.correct, 50)
