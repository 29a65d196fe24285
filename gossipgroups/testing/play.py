"""The phases of one play: the start, the steps, the recovery and the stop, and the checks of each."""

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

import trio

from gossipgroups.errors import InvalidValue
from gossipgroups.introspection import name_of
from gossipgroups.jobs.rules.job import Job
from gossipgroups.testing.backends import functions_used_by
from gossipgroups.testing.clocks import offset_of_checks
from gossipgroups.testing.cluster import Cluster, RunningHosts
from gossipgroups.testing.history import JobName
from gossipgroups.testing.recorder import job_name
from gossipgroups.testing.recovery import FORGET_INTERVAL, forget_exited_nodes
from gossipgroups.testing.steps import Off, Step, Tick, Wait
from gossipgroups.testing.wall_clocks import LEAD, PlannedTick, WallClocks

__tracebackhide__ = True  # pytest shows the program's and the check's frames

FORMATION_TIME = 5.0
"""Seconds allowed for the cluster to form before the first step."""
READY_TIMEOUT = 60.0
"""Default number of further seconds allowed for the `ready` check to pass."""
CHECK_INTERVAL = 0.1
"""Seconds between calls to the `always` check."""
START_TIME = 0.005
"""Seconds from a tick until a healthy owner has called the job."""
IDLE_OPERATOR_INTERVAL = 5.0
"""Seconds between the operator's looks at a program that has no job yet. Each look costs a task switch."""
EXTRA_TIME = 60.0
"""Seconds after the recovery in which a job may still show that it works."""
LONGEST_RUN = 600.0
"""The same for a tick that is under way in a play without faults. A search has few of those."""

Check = Callable[[RunningHosts], object]
"""A property to check. It fails by raising `AssertionError`, or by returning a falsy value but `None`."""


@dataclass(frozen=True, kw_only=True)
class Checks:
    """The arguments of `Schedule.play` that say what must hold when."""

    always: Check | None
    after_calm: Check | None
    final: Check | None
    ready: Check | None
    within: float
    ready_within: float


class Play:
    """Starts the program on every host, applies the steps and runs the checks."""

    def __init__(self, cluster: Cluster, steps: Sequence[Step], checks: Checks) -> None:
        self._cluster, self._recorder = cluster, cluster.recorder
        self._steps = steps
        self._checks = checks
        self._clocks = WallClocks(cluster.network, cluster.recorder)
        self._first_tick: Tick | None = None
        """The schedule's first `Tick`, until it is applied."""
        self._first_tick_at = inf
        """When that step's tick should be due, even if the `ready` check takes all of its time."""
        self._time_for_ready = 0.0 if checks.ready is None else checks.ready_within
        self._plan_first_tick()
        # Steps that set the clocks have their own plan for the ticks, which a jump would upset.
        self._plans_ticks = self._first_tick is not None or not any(map(_sets_clocks, steps))
        self._failures_at_added_tick: dict[JobName, int] = {}
        self._survivors = RunningHosts()
        self.unchecked: tuple[str, ...] = ()
        """The hosts that the checks did not cover, because their programs exited too early."""
        self.unfinished_job: JobName | None = None
        """A periodic job whose first run has outlasted a play without faults."""
        self._starts_when_deserted: int | None = None

    @property
    def is_deserted(self) -> bool:
        """Whether all checks concern running hosts, but no program has run since the first step."""
        return self._starts_when_deserted == self._cluster.start_count

    async def run(self) -> None:
        """Play the schedule, and raise the first failure."""
        offset_of_checks.set(lambda: self._cluster.network._clock_advance)
        self._recorder.on_offer = self._note_offer
        await self._cluster.run(self._play_phases)
        if self._checks.final is not None:
            try:
                if failure := self._check(self._checks.final, self._survivors):
                    raise failure
            except BaseException as error:
                self._recorder.failure(None, error)
                raise

    async def _play_phases(self) -> None:
        cluster, checks = self._cluster, self._checks
        await self._start()
        self._recorder.origin = trio.current_time()
        if checks.always is not None or checks.after_calm is not None:
            self.unchecked = tuple(host for host in cluster.hosts if host in cluster.finished)
            if self.unchecked == cluster.hosts and checks.final is None:
                self._starts_when_deserted = cluster.start_count
        for step in self._steps:
            if isinstance(step, Wait):
                await self._wait(step.seconds)
            elif isinstance(step, Tick):
                await self._reach_tick(step)
            elif not isinstance(step, Off):
                cluster.apply(step)
        cluster.calm()
        await self._recover()
        if checks.after_calm is not None and cluster.finished.issuperset(cluster.hosts):
            self.unchecked = cluster.hosts
        await self._give_jobs_time()
        cluster.note("end of the schedule")
        self._survivors = self._cluster.up

    async def _start(self) -> None:
        for step in self._steps:
            if isinstance(step, Off):
                self._cluster.apply(step)
        self._cluster.start_all()
        await trio.sleep(FORMATION_TIME)
        if self._checks.ready is not None:
            await self._wait_until_ready(self._checks.ready, self._checks.ready_within)

    async def _wait_until_ready(self, ready: Check, seconds: float) -> None:
        began = trio.current_time()
        deadline = began + seconds
        while True:
            try:
                if failure := self._check(ready):
                    raise failure
                break
            except AssertionError as error:
                if trio.current_time() >= deadline:
                    error.add_note(
                        f"no step was applied, because the 'ready' check still failed "
                        f"{FORMATION_TIME + seconds:g} s after the start; fix the program or the check, or "
                        "increase ready_within"
                    )
                    raise
            await trio.sleep_until(min(trio.current_time() + CHECK_INTERVAL, deadline))
        if trio.current_time() > began:  # the ticks so far have met a program that was not ready
            for job in self._recorder.timetables:
                self._recorder.vacuity.jobs[job].excuse_failures()

    async def _wait(self, seconds: float) -> None:
        deadline, always = trio.current_time() + seconds, self._checks.always
        if always is None:
            await trio.sleep_until(deadline)
            return
        while trio.current_time() < deadline:
            await trio.sleep(min(CHECK_INTERVAL, deadline - trio.current_time()))
            self._check_always(always)

    def _check_always(self, always: Check) -> None:
        if failure := self._check(always):
            raise failure

    async def _recover(self) -> None:
        always, after_calm, within = self._checks.always, self._checks.after_calm, self._checks.within
        # A program that is cleaning up may still be a member, and its successor has yet to start.
        for ended in self._cluster.cleanups():
            while not ended.is_set():
                with trio.move_on_after(inf if always is None else CHECK_INTERVAL):
                    await ended.wait()
                if always is not None and not ended.is_set():
                    self._check_always(always)
        # Ending as soon as the check passes would miss whatever the last fault has yet to cause.
        deadline = trio.current_time() + within
        while (remaining := deadline - trio.current_time()) > (interval := self._operator_interval()):
            forget_exited_nodes(self._recorder)
            self._cluster.lift_cordons()  # one may still have been spreading when the faults ended
            await self._wait(interval)
        await self._wait(remaining)
        if after_calm is not None:
            try:
                if failure := self._check(after_calm):
                    raise failure
            except AssertionError as error:
                error.add_note(f"the check still failed {within:g} s after the faults were cleared")
                raise

    def _operator_interval(self) -> float:
        has_work = bool(self._recorder.vacuity.jobs) or self._cluster.has_cordoned
        return FORGET_INTERVAL if has_work else IDLE_OPERATOR_INTERVAL

    async def _give_jobs_time(self) -> None:
        """Wait for the jobs that have yet to start, or to be retried, so that a short play condemns none."""
        recorder, vacuity = self._recorder, self._recorder.vacuity
        jobs, began = list(recorder.callers()), trio.current_time()
        deadline = began + EXTRA_TIME
        while True:
            # A job that is offered only now may be one of an endless series, and has had no time.
            jobs = [job for job in jobs if job in recorder.callers()]
            vacuity.schedule_ended(jobs, are_all_up=self._cluster.up.issuperset(self._cluster.hosts))
            now, periodic = trio.current_time(), recorder.timetables
            awaited = [job for job in jobs if vacuity.needs_more_time(job, now, is_periodic=job in periodic)]
            ticking = [job for job in awaited if job in periodic and vacuity.jobs[job].is_running]
            if ticking and not vacuity.has_faults:
                if now >= began + LONGEST_RUN:
                    self.unfinished_job = ticking[0]
                    return
                deadline = now + EXTRA_TIME  # for a second tick, should this one raise
            if not awaited or now >= deadline:
                return
            idle = [job for job in awaited if job in periodic and job not in ticking]
            if now < began + EXTRA_TIME / 2:  # a first tick may be overdue, and only wait for an owner
                idle = [job for job in idle if vacuity.jobs[job].has_started]
            self._add_ticks(idle, within=(deadline - now) / 2)
            await trio.sleep(FORGET_INTERVAL)

    # Ticks.

    def _add_ticks(self, jobs: list[JobName], within: float) -> None:
        """Give each job one more tick for each failure. Another jump would skip a tick that is pending."""
        for job in jobs:
            failures = self._recorder.vacuity.jobs[job].failures
            if self._failures_at_added_tick.get(job) != failures:
                self._failures_at_added_tick[job] = failures
                self._clocks.make_due([job], within)

    def _plan_first_tick(self) -> None:
        seconds = FORMATION_TIME + self._time_for_ready
        for step in self._steps:
            if isinstance(step, Wait):
                seconds += step.seconds
            elif isinstance(step, Tick):
                self._first_tick, self._first_tick_at = step, seconds + LEAD + step.early
                return

    def _note_offer(self, job: Job) -> None:
        """Arrange for a new job to tick. So too if all of its callers have ended before it could."""
        name, now = job_name(job), self._recorder.clock()
        if job.timetable is None or not self._plans_ticks:
            return
        if self._recorder.vacuity.jobs[name].has_started or name in self._recorder.callers():
            return
        waits = sum(step.seconds for step in self._steps if isinstance(step, Wait))
        # The rest of the recovery is for the run, and for what the checks expect to follow from it.
        latest = FORMATION_TIME + waits + self._checks.within / 2
        planned = None
        if self._first_tick is not None and now < self._first_tick_at:
            planned = PlannedTick(self._first_tick.key, self._first_tick_at - now)
        self._clocks.make_due([name], latest - now, planned)

    async def _reach_tick(self, step: Tick) -> None:
        patience = 0.0 if self._first_tick is None else self._time_for_ready
        self._first_tick = None
        if (seconds := self._clocks.approach_tick(step.key, step.early, patience)) is not None:
            await self._wait(seconds - step.early + START_TIME)
            self._cluster.apply(step, is_fault=False)

    # Checks.

    def _check(self, check: Check, up: RunningHosts | None = None) -> AssertionError | None:
        """Return the error of a false check. Callers raise it, because Hypothesis groups failures by line."""
        up = self._cluster.up if up is None else up
        result = check(up)
        if inspect.iscoroutine(result):
            result.close()
            raise InvalidValue(f"the check {_name(check)} is async; make it a synchronous function")
        if inspect.isgenerator(result):
            raise InvalidValue(
                f"the check {_name(check)} returns a generator, which is always true; use all(…)"
            )
        if result is not None and not result:
            hosts = ", ".join(sorted(up)) or "none"
            return AssertionError(f"{_name(check)} does not hold; running: {hosts}")
        return None


def _sets_clocks(step: Step) -> bool:
    return any("set_clock_offset" in one.__code__.co_names for one in functions_used_by(step.take))


def _name(check: Check) -> str:
    return name_of(check).rpartition(".")[2]
