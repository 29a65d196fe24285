"""Fault schedules: reproducible sequences of faults whose `repr` is valid Python.

`gossipgroups.testing.strategies` generates them with hypothesis.
"""

# Few runs write a page, and `trio.testing` imports pytest.
__lazy_modules__ = ["gossipgroups.testing.page.history", "trio.testing"]

import asyncio
import os
import random
import threading
import warnings
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import ExitStack, nullcontext
from contextvars import copy_context
from dataclasses import dataclass, field
from itertools import dropwhile
from math import inf
from pathlib import Path
from typing import Any, Literal

import trio
from trio.testing import MockClock

from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue, first_exception, shortened
from gossipgroups.plan.bounds import rest_seconds
from gossipgroups.testing.backends import infer_backend
from gossipgroups.testing.cluster import Cluster, Program
from gossipgroups.testing.history import History
from gossipgroups.testing.leaks import ignoring_leaks
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.page.history import history_page
from gossipgroups.testing.play import LONGEST_RUN, READY_TIMEOUT, Check, Checks, Play
from gossipgroups.testing.recorder import Recorder
from gossipgroups.testing.scheduler import seeded_scheduler
from gossipgroups.testing.steps import Off, Step
from gossipgroups.testing.threads.python_internals import share_hypothesis_example
from gossipgroups.testing.timeline import timeline
from gossipgroups.testing.vacuity import advise_on_variables

__tracebackhide__ = True  # pytest shows the program's and the check's frames


@dataclass(frozen=True)
class Schedule:
    """A sequence of steps to apply to some hosts. Its `repr` is the code that recreates it.

    Write one by hand, or let `schedules` draw them. The guide is docs/testing.md.

    Attributes:
        hosts: The names of the simulated hosts. To run several processes on alpha, list its workers instead:
            `"alpha/1"`, `"alpha/2"`. See docs/simulated-network.md#workers.
        steps: The faults, the steps that end them, and the waits between them. A step that does not apply,
            such as the crash of a program that has exited, does nothing.
        seed: The random seed, which makes the run repeatable. See docs/testing.md#reproducibility.

    Example:
        import asyncio

        from gossipgroups import get_coordinator
        from gossipgroups.testing import Crash, Schedule, Start, Wait

        seen = {}

        async def agent(host):
            async with get_coordinator("gossip:///shop", host) as coordinator:
                await coordinator.join_group("workers", create=True)
                while True:
                    seen[host] = await coordinator.get_members("workers")
                    await asyncio.sleep(1)

        def all_see_each_other(up):
            return all(seen[host] == up for host in up)

        schedule = Schedule(("alpha", "beta"), (Crash("alpha"), Wait(3), Start("alpha")))
        schedule.play(agent, backend="asyncio", after_calm=all_see_each_other, within=10)
    """

    hosts: tuple[str, ...]
    steps: tuple[Step, ...] = ()
    seed: int = 0

    def play(  # noqa: PLR0913  (keyword options)
        self,
        program: Program,
        *,
        always: Check | None = None,
        after_calm: Check | None = None,
        final: Check | None = None,
        within: float | None = None,
        backend: Literal["trio", "asyncio", "threads"] | None = None,
        ready: Check | None = None,
        ready_within: float = READY_TIMEOUT,
        html: str | os.PathLike[str] | None = None,
        sockets: bool = False,
    ) -> None:
        """Run a program on every host in virtual time, and apply the steps.

        After the last step comes the recovery: partitions heal, links return to normal, paused hosts resume
        and the steps' cordons are lifted, but programs that have exited stay down. The run waits for the
        cleanup of every stopped program, because a pending restart on its host cannot begin sooner, and then
        for `within` more seconds. It then checks `after_calm`, stops all programs, and checks `final`. A job
        that has yet to start, to be retried or to end its first tick gets more time before that stop.

        Every periodic job ticks. If its next tick is too far away, all wall clocks jump when the program
        first calls for the job. The checks read the same time as the hosts.

        If jobs wait during those seconds because half of the machines are lost, or because listed hosts are
        down, the simulation acts as the operator who runs `gossipgroups forget`. To test that no operator is
        needed, end the schedule with a `Wait`, and pass `within=0`. See docs/jobs.md#when-jobs-wait.

        In an async test, this call blocks the test's event loop until it returns.

        Args:
            program: A function that is called with the host name at each start. It should run until it is
                stopped. See docs/simulated-network.md#programs-that-exit.
            always: A check that must pass every 0.1 s, from the first step to the end of the recovery.
            after_calm: A check that must pass at the end of the recovery.
            final: A check of the whole run, after all programs have exited. It receives the hosts that were
                running until then.
            within: The seconds from the end of all faults and cleanups until `after_calm` is checked. The
                default is the longest time that nodes with `Config.lan()` can need to reconnect, which is
                over a minute.
            backend: `"asyncio"`, `"trio"`, or `"threads"` for a blocking program. By default, it is inferred
                from the names that appear in the program and in the functions that it calls. If those
                names do not decide it, it is `"trio"`.
            ready: A check that must pass before the first step. It is first tried 5 s after the programs
                start. Without it, the steps begin at that moment.
            ready_within: The seconds for which `ready` is retried.
            html: A file to which a failure writes its whole history as a page.
            sockets: Whether an async program's own TCP connections use the simulated network too. See
                docs/simulated-network.md#sockets.

        Checks:
            A check is a synchronous function that receives the `RunningHosts`. It fails by raising
            `AssertionError`, or by returning a falsy value other than `None`.

        Failures:
            The first exception is raised, with the run's timeline and the schedule as notes. Each of these
            fails the run, however logging is configured:

            - a failed check;
            - an exception that ends the program;
            - an exception in a callback or handler;
            - an exception of an asyncio task that the program never retrieves;
            - an `AssertionError` in a job;
            - an `AttributeError`, `ImportError`, `NameError` or `TypeError` in a job that is retried;
            - with `sockets=True`, an `AssertionError` that a server logs;
            - a cleanup that takes over 600 s, in which case the error shows where the program was waiting.

            A run that has left something untested also fails, with an `AssertionError`:

            - the coordinators of different hosts never saw each other;
            - every run of a retried job raised, apart from shorter runs that were cancelled;
            - a job never started, although the schedule has no fault, or all hosts run at its end;
            - every program exited before the first step, and `always` or `after_calm` are the only checks.

            If the schedule's faults may be the reason, if only some programs exited too early to be checked,
            or if no tick of a job ends within 600 s without faults, the run causes a `RuntimeWarning`
            instead. To delay the faults, pass `ready`.
        """
        if not isinstance(ready_within, int | float) or not 0 <= ready_within < inf:
            raise InvalidValue(
                f"'ready_within' must be a finite number of seconds, got {shortened(ready_within)}"
            )
        page = None if html is None else Path(html)
        if within is None:
            within = rest_seconds(Config.lan(), len(self.hosts))
        checks = Checks(
            always=always,
            after_calm=after_calm,
            final=final,
            ready=ready,
            within=within,
            ready_within=ready_within,
        )
        _check_steps(self.steps)
        chosen = infer_backend(program) if backend is None else backend
        with SimulatedNetwork(self.seed, hosts=self.hosts, sockets=sockets) as network:
            cluster = Cluster(network, self.hosts, runner_of(network, chosen), program)
            played.count += 1
            played.latest = self
            play = Play(cluster, self.steps, checks)
            try:
                with (
                    ignoring_leaks(play.run, lambda: network._has_killed)
                    if sockets
                    else nullcontext(play.run) as main
                ):
                    run_in_virtual_time(self.seed, main)
                _fail_if_vacuous(play, cluster.recorder)
            except BaseException as group:
                error = first_exception(group)  # hypothesis distinguishes failures by their origin
                self._annotate(error, cluster, page)
                raise error from error.__cause__
            finally:
                played.happened += cluster.happened
        if warning := _warning_of(play, cluster.recorder):
            played.warning = warning
            warnings.warn(warning, RuntimeWarning, stacklevel=2)

    def _annotate(self, error: BaseException, cluster: Cluster, page: Path | None) -> None:
        """Add the notes that explain a failure, and how to repeat it."""
        if _is_missing_asyncio(error):
            error.add_note('for an asyncio program, pass backend="asyncio"')
        for vacuity in cluster.recorder.vacuity.findings(cluster.recorder.clock()):
            # If a program has raised, that is why its jobs have not started.
            may_be_cause = isinstance(error, AssertionError) or vacuity.cause is not None
            if vacuity.is_proven and may_be_cause and error.args != (vacuity.text,):
                error.add_note(f"likely cause: {vacuity.text}")
        if cluster.recorder.vacuity.find_no_cluster() is None:  # that finding has the same advice
            for advice in advise_on_variables():
                error.add_note(advice)
        _explain(error, cluster.recorder.history(), page)
        if cluster.recorder.warning:
            error.add_note(f"warning: {cluster.recorder.warning}")
        error.add_note("a program that iterates over a set repeats only with the same PYTHONHASHSEED")
        error.add_note(f"to keep this case, paste it above the test:\n@example({self!r})")

    def __repr__(self) -> str:
        steps = "".join(f"\n    {step!r}," for step in self.steps)
        arguments = [repr(tuple(self.hosts)), *([f"({steps}\n)"] if steps else [])]
        return f"Schedule({', '.join(arguments)}{f', seed={self.seed}' if self.seed else ''})"

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        """Make hypothesis print the `repr` instead of using its own dataclass format."""
        first, *rest = repr(self).split("\n")
        printer.text(first)
        for line in rest:
            printer.break_()
            printer.text(line)


def _check_steps(steps: Iterable[Step]) -> None:
    for step in dropwhile(lambda step: isinstance(step, Off), steps):
        if isinstance(step, type):
            raise InvalidValue(f"a schedule cannot have the class {step.__name__}; write {step.__name__}(…)")
        if isinstance(step, Off):
            raise InvalidValue(
                f"{step!r} must precede all other steps; later, use Crash({step.host!r}, silent=True)"
            )


def _is_missing_asyncio(error: BaseException) -> bool:
    """Return whether the error shows that an asyncio program was run with another back end."""
    symptoms = ("no running event loop", "only be awaited in asyncio")
    return isinstance(error, RuntimeError | InvalidValue) and any(text in str(error) for text in symptoms)


def _fail_if_vacuous(play: Play, recorder: Recorder) -> None:
    """Raise if the checks passed only because the programs, or one of their jobs, did no work."""
    for vacuity in recorder.vacuity.findings(recorder.clock()):
        if vacuity.is_proven:
            raise AssertionError(vacuity.text) from vacuity.cause
    if play.is_deserted:
        raise AssertionError(f"nothing was tested: {_describe_unchecked(play)}")


def _warning_of(play: Play, recorder: Recorder) -> str | None:
    """Return why a run that passed has tested less than it seems to, if it has."""
    if recorder.warning:
        return recorder.warning
    if vacuity := next(recorder.vacuity.findings(recorder.clock()), None):
        return f"{vacuity.text}. If the faults came too early, pass a 'ready' check to play"
    if play.unfinished_job is not None:
        return (
            f"{play.unfinished_job} was not tested, because no run of it has ended within {LONGEST_RUN:g} s; "
            "make its fakes quicker, or increase 'within'"
        )
    return _describe_unchecked(play) if play.unchecked else None


def _describe_unchecked(play: Play) -> str:
    return (
        f"the checks did not cover {', '.join(play.unchecked)}, where the program exited by "
        "itself; checks receive only the running hosts, so make it run until it is stopped"
    )


class _Timeline(str):
    """An exception's note, which carries the history. An attribute could clash with the exception's own."""

    __slots__ = ("history",)
    history: History

    def __reduce__(self) -> tuple[object, ...]:
        return str, (str(self),)  # custom steps may not be picklable


def _explain(error: BaseException, history: History, page: Path | None) -> None:
    """Add the timeline to a failure, and write the page."""
    hint = 'for the whole history, pass html="failure.html" to play' if page is None else ""
    note = _Timeline(timeline(history, hint=hint))
    note.history = history
    error.add_note(note)
    if page is not None:
        try:
            page.write_text(history_page(history, "Failed schedule"), "utf-8", "backslashreplace")
        except OSError as problem:  # must not replace the failure
            error.add_note(f"cannot write the whole history to {page}: {problem.strerror}")
        else:
            error.add_note(f"the whole history is in {page.absolute()}")


def history_of(error: BaseException) -> History:
    """Return the whole history of the schedule that raised `error`. Raises `InvalidValue` if none did.

    The result's `entries` are the faults, joins, leaves, changes of jobs and warnings, in order. Their
    classes are in `gossipgroups/testing/history.py`. The history holds the last 100,000 entries, and of any
    older ones only the faults.
    """
    for note in reversed(getattr(first_exception(error), "__notes__", ())):
        if isinstance(note, _Timeline):
            return note.history
    raise InvalidValue(f"{error!r} has no history; pass an exception from Schedule.play")


@dataclass(slots=True)
class PlayStats:
    """Statistics on the schedules played in this process, for `gossipgroups.testing.search`."""

    count: int = 0
    """The number of schedules."""
    latest: Schedule | None = None
    """After a test failure, this is the schedule as shrunk by hypothesis."""
    happened: Counter[str] = field(default_factory=Counter)
    """The number of steps applied, by type."""
    warning: str = ""
    """The latest warning that a schedule tested less than it seems to."""


played = PlayStats()


def runner_of(network: SimulatedNetwork, backend: str) -> Callable[..., Awaitable[object]]:
    """Return the network's method that runs a program of this back end."""
    if backend not in ("trio", "asyncio", "threads"):
        raise InvalidValue(f"'backend' must be 'trio', 'asyncio' or 'threads', got {shortened(backend)}")
    run: Callable[..., Awaitable[object]] = getattr(network, "run" if backend == "trio" else f"run_{backend}")
    return run


def run_in_virtual_time(seed: int, main: Callable[[], Awaitable[None]]) -> None:
    """Run `main` in a new trio run, whose clock starts at 0. `seed` fixes the task order and `random`."""
    with seeded_scheduler(seed), ExitStack() as cleanup:
        cleanup.callback(random.setstate, random.getstate())
        random.seed(seed)
        share_hypothesis_example(cleanup)
        _outside_event_loop(lambda: trio.run(main, clock=MockClock(autojump_threshold=0)))


def _outside_event_loop(run: Callable[[], None]) -> None:
    """Call `run`, in another thread if this one has an event loop, because loops cannot be nested."""
    if not trio.lowlevel.in_trio_run() and asyncio._get_running_loop() is None:
        run()
        return
    errors: list[BaseException] = []

    def capture() -> None:
        try:
            run()
        except BaseException as error:
            errors.append(error)

    thread = threading.Thread(target=copy_context().run, args=(capture,), name="schedule", daemon=True)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
