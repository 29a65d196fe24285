"""Plays a fault schedule against an application that runs jobs, and records when each job really ran."""

import asyncio
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import combinations
from math import inf

import trio

import gossipgroups as gg
from gossipgroups.api.base import snapshot_of
from gossipgroups.process.logs import error_hook
from gossipgroups.testing import Crash, Step, Wait
from gossipgroups.testing.process import current_process
from gossipgroups.testing.recovery import forget_exited_nodes

GROUP = "workers"
RECOVERY_TIME = 90
"""Seconds after the faults in which the jobs must become stable, and the claims must then disappear."""
STABLE_CHECKS = 3
"""Consecutive checks, a second apart, that must find the same runs."""


@dataclass(frozen=True)
class Workload:
    """What the application on every host does."""

    backend: str = "trio"
    keys: int = 1
    shards: int | None = None
    cleanup: float = 2.0
    """Seconds that a cancelled job takes to end."""
    majority: gg.Majority | None = None
    has_one_seed: bool = False
    stops_under_jobs: bool = False
    """Whether the coordinator is stopped before the calls have ended, so that it must drain them."""


@dataclass(frozen=True, repr=False)
class Disturb(Step):
    """Make a host's jobs "raise" or "return", "cancel" its calls, or make it "leave" the group.

    The application calls or joins again after `seconds`.
    """

    host: str
    how: str
    seconds: float = 0.0

    def take(self, cluster):
        raise NotImplementedError("play this step with a Trial")


class JobError(Exception):
    """The failure that `Disturb` injects."""


class Finished(Exception):
    """Ends a schedule early, because simulating an idle cluster would dominate the cost of a search."""


@dataclass(eq=False)
class Run:
    """One execution of a job or shard."""

    app: App
    task: tuple[int, int]
    """The key and the shard."""
    began: float
    alive: frozenset
    """The nodes that its process considered alive when it began."""
    token: int
    """Its fencing token, which the runs under one claim share."""
    is_cancelled: bool = False
    ended: float = inf

    def __repr__(self):
        return f"<{self.task} on {self.app.host} from {self.began:.4f} to {self.ended:.4f}>"

    @property
    def paused(self):
        """Seconds for which its process was paused."""
        return sum(end - start for start, end in self.app.pauses if start < self.ended and end >= self.began)


class InTrio:
    Event, sleep, open_tasks = trio.Event, staticmethod(trio.sleep), staticmethod(trio.open_nursery)

    @staticmethod
    def open_coordinator(host, seeds):
        return gg.open_coordinator(host, bind="0.0.0.0:7946", seeds=seeds)

    @staticmethod
    def start(tasks, function):
        tasks.start_soon(function)

    @staticmethod
    async def clean_up(seconds):
        with trio.CancelScope(shield=True):
            await trio.sleep(seconds)

    @staticmethod
    async def until(event, function):
        async def cancel():
            await event.wait()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel)
            await function()
            nursery.cancel_scope.cancel()


class InAsyncio:
    Event, open_tasks = asyncio.Event, asyncio.TaskGroup
    sleep = clean_up = staticmethod(asyncio.sleep)

    @staticmethod
    def open_coordinator(host, seeds):
        return gg.get_coordinator(f"gossip://{','.join(seeds)}?bind=0.0.0.0:7946", host)

    @staticmethod
    def start(tasks, function):
        tasks.create_task(function())

    @staticmethod
    async def until(event, function):
        tasks = [asyncio.create_task(function()), asyncio.create_task(event.wait())]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            if not tasks[0].cancelled():
                tasks[0].result()


class App:
    """One process of the application."""

    def __init__(self, trial, host):
        self.host = host
        self.born = trio.current_time()
        self.coordinator = self.node_id = None
        self.pauses = []
        self._trial = trial
        self._workload = trial.workload
        self._process = current_process.get()
        self._io = InTrio if trial.workload.backend == "trio" else InAsyncio
        self._events = {how: self._io.Event() for how in ("end", "cancel", "leave")}
        self._how, self._delay = None, 0.0

    def disturb(self, how, seconds):
        if how == "return" and self._workload.shards is not None:
            how = "raise"  # a shard that returns would not run again
        name = "end" if how in ("raise", "return") else how
        self._how, self._delay = how if name == "end" else self._how, seconds
        event, self._events[name] = self._events[name], self._io.Event()
        event.set()

    async def run(self, seeds):
        io, report = self._io, error_hook.get()
        # A planted error that coincides with the cancellation of its call reaches no caller, and is reported.
        error_hook.set(lambda error: isinstance(error, JobError) or report(error))
        async with AsyncExitStack() as stack:
            if self._workload.stops_under_jobs:
                tasks = await stack.enter_async_context(_without_groups(io.open_tasks()))
            coordinator = await stack.enter_async_context(io.open_coordinator(self.host, seeds))
            if not self._workload.stops_under_jobs:
                tasks = await stack.enter_async_context(io.open_tasks())
            self.coordinator, self.node_id = coordinator, coordinator.node.node_id
            for key in range(self._workload.keys):
                io.start(tasks, partial(self._keep_calling, key))
            while True:
                left = self._events["leave"]
                with suppress(gg.MemberAlreadyJoined):
                    await coordinator.join_group(GROUP, create=True)
                await left.wait()
                with suppress(gg.MemberNotJoined):
                    await coordinator.leave_group(GROUP)
                await io.sleep(self._delay)

    async def _keep_calling(self, key):
        while self.coordinator.phase == "running" and not self._trial.is_ending:
            await self._io.until(self._events["cancel"], partial(self._call, key))
            await self._io.sleep(self._delay or 0.001)

    async def _call(self, key):
        job = partial(self._job, key)
        options = {"key": key, "majority": self._workload.majority, "retry": False}
        with suppress(JobError, gg.CoordinatorClosed):
            if self._workload.shards is None:
                await gg.run_in_one(self.coordinator, GROUP, job, **options)
            else:
                await gg.run_shards(self.coordinator, GROUP, self._workload.shards, job, **options)

    async def _job(self, key, shard=0):
        if self._process.has_crashed:
            return
        nodes = snapshot_of(self.coordinator).nodes()
        alive = frozenset(node.node_id for node in nodes if node.status == gg.Status.ALIVE)
        run = Run(self, (key, shard), trio.current_time(), alive, gg.fencing_token())
        self._trial.runs.append(run)
        try:
            await self._events["end"].wait()
        except BaseException:
            run.is_cancelled = True
            await self._io.clean_up(self._workload.cleanup)
            raise
        finally:
            run.ended = trio.current_time()
        # Only one shard raises, because the errors of the others would be reported as unhandled.
        if self._how == "raise" and self._workload.shards is None:
            raise JobError
        if self._how == "raise":
            self._how = None
            raise JobError


@asynccontextmanager
async def _without_groups(tasks):
    """Let `SeedsUnreachable` through a task group unwrapped, so that the schedule restarts the program."""
    try:
        async with tasks as opened:
            yield opened
    except* gg.SeedsUnreachable as group:
        raise group.exceptions[0] from None


@dataclass(frozen=True, repr=False)
class _Hook(Step):
    function: object
    label: object

    def take(self, cluster):
        return self.function(cluster)

    def __repr__(self):
        return repr(self.label)


@dataclass
class Trial:
    """A schedule's run. `play` checks liveness, and leaves the `overlaps` for the caller to judge."""

    workload: Workload
    runs: list[Run] = field(default_factory=list)
    apps: dict[str, App] = field(default_factory=dict)
    is_ending: bool = False
    _lost_hosts: set[str] = field(default_factory=set)
    _all_apps: list[App] = field(default_factory=list)
    _recent: list[list[Run]] = field(default_factory=list)

    def play(self, schedule):
        """Play the faults. Then each job must run once, and no claim may outlive the calls."""
        seeds = schedule.hosts[:1] if self.workload.has_one_seed else schedule.hosts

        async def program(host):
            self.apps[host] = app = App(self, host)
            self._all_apps.append(app)
            await app.run(seeds)

        faults = [s if isinstance(s, Wait) else _Hook(partial(self._take, s), s) for s in schedule.steps]
        recovery = [_Hook(partial(self._calm, seeds), "calm")]
        recovery += [Wait(1), _Hook(self._check, "check")] * RECOVERY_TIME
        try:
            replace(schedule, steps=(*faults, *recovery)).play(
                program, after_calm=self._fail, within=0, backend=self.workload.backend
            )
        except Finished as finished:
            errors = [note for note in finished.__notes__ if note.startswith("also raised")]
            assert not errors
        except Exception as error:
            error.__notes__ = [note for note in error.__notes__ if "@example" not in note]
            raise
        return self

    def overlaps(self):
        """Return the pairs of concurrent runs of one job or shard, with the earlier run first."""
        by_task = {}
        for run in self.runs:
            by_task.setdefault(run.task, []).append(run)
        pairs = (pair for runs in by_task.values() for pair in combinations(runs, 2))
        return [(old, new) for old, new in pairs if new.began < min(old.ended, new.ended)]

    def _take(self, step, cluster):
        if not isinstance(step, Disturb):
            result = step.take(cluster)
            if isinstance(step, Crash) and step.silent:
                self._lost_hosts.add(step.host)
            self._record_pauses()
            return result
        if step.host not in cluster.up or step.host not in self.apps:
            return False
        self.apps[step.host].disturb(step.how, step.seconds)
        return True

    def _record_pauses(self):
        for app in self._all_apps:
            was_paused = bool(app.pauses) and app.pauses[-1][1] == inf
            is_paused = app._process._suspension is not None
            if is_paused and not was_paused:
                app.pauses.append([trio.current_time(), inf])
            elif was_paused and not is_paused:
                app.pauses[-1][1] = trio.current_time()

    def _calm(self, seeds, cluster):
        cluster.calm()
        if self.workload.has_one_seed:
            cluster.start(seeds[0])  # or restarted hosts could never join
        self._record_pauses()

    def _check(self, cluster):
        if not self.is_ending and self._is_outvoted(cluster):
            forget_exited_nodes(cluster.recorder)
        if self.is_ending:
            for host in cluster.up:
                self.apps[host].disturb("cancel", 0)
            if not self._running() and not self._records(cluster.up):
                raise Finished
        elif self._is_divided(cluster.up):
            self._recent.append(self._running())
            self.is_ending = self._recent[-STABLE_CHECKS:] == [self._running()] * STABLE_CHECKS
        else:
            self._recent.clear()
        return False

    def _is_outvoted(self, cluster):
        """Return whether so many machines are lost that the jobs may wait for an operator."""
        return len(self._lost_hosts - cluster.up) >= len(cluster.up)

    def _running(self):
        return [run for run in self.runs if run.ended == inf]

    def _records(self, up):
        coordinators = filter(None, (self.apps[host].coordinator for host in up))
        return [name for one in coordinators for view in snapshot_of(one).claims.values() for name in view]

    def _is_divided(self, up):
        """Return whether each job runs once and the shards are balanced, or none runs without a quorum."""
        workload, running = self.workload, self._running()
        if len(up) <= (0 if workload.majority is None else workload.majority.of // 2):
            return not running
        tasks = [(key, shard) for key in range(workload.keys) for shard in range(workload.shards or 1)]
        if sorted(run.task for run in running) != tasks or any(run.is_cancelled for run in running):
            return False
        shares = Counter((run.task[0], run.app.host) for run in running)
        by_key = ([shares[key, host] for host in up] for key in range(workload.keys))
        return all(max(counts) - min(counts) <= 1 for counts in by_key)

    def _fail(self, up):
        assert self.is_ending, f"the jobs are not divided among {sorted(up)}: {self._running()}"
        raise AssertionError(f"claims outlived the calls: {self._records(up)}, {self._running()}")
