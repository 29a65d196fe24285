"""Fault schedules: reproducible sequences of faults whose `repr` is valid Python.

`gossipgroups.testing.strategies` generates them with hypothesis.
"""

from __future__ import annotations

import asyncio
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Literal

import trio

from gossipgroups.config import Config
from gossipgroups.errors import InvalidValue, first_exception
from gossipgroups.plan.bounds import rest_seconds
from gossipgroups.testing.cluster import Check, Cluster, Program
from gossipgroups.testing.network import SimulatedNetwork
from gossipgroups.testing.scheduler import seeded_scheduler
from gossipgroups.testing.steps import Step, Wait


@dataclass(frozen=True)
class Schedule:
    """A sequence of steps to apply to these hosts. `seed` determines all randomness."""

    hosts: tuple[str, ...]
    steps: tuple[Step, ...] = ()
    seed: int = 0

    def play(
        self,
        program: Program,
        *,
        always: Check | None = None,
        after_calm: Check | None = None,
        within: float | None = None,
        backend: Literal["trio", "asyncio", "threads"] = "trio",
    ) -> None:
        """Run a program on every host in virtual time, and apply the steps.

        `program` is called with the host name on every start. After the last step all faults are cleared, but
        programs that have exited are not restarted.

        - `always`: an invariant, checked every 0.1 s from the first step onwards.
        - `after_calm`: a check that must pass `within` seconds after the faults were cleared and all stopped
          programs exited. The run then ends. The default is the worst-case recovery time with `Config.lan()`.
        - `backend`: the library that an async program uses, or "threads" for a blocking function.

        Both checks receive the set of running hosts. A check fails by raising `AssertionError` or by
        returning a falsy value other than `None`.

        Exceptions from a check, the program or a callback propagate, with the run's history as a note. So do
        unretrieved exceptions of asyncio tasks. In an async test, this call blocks the test's event loop.
        """
        if within is None:
            within = rest_seconds(Config.lan(), len(self.hosts))
        with SimulatedNetwork(self.seed, hosts=self.hosts) as network:
            cluster = Cluster(network, self.hosts, runner_of(network, backend), program)
            played.count += 1
            played.latest = self
            actions = [step.seconds if isinstance(step, Wait) else step for step in self.steps]
            play = partial(cluster.play, actions, always=always, after_calm=after_calm, within=within)
            try:
                run_in_virtual_time(self.seed, play)
            except BaseException as group:
                error = first_exception(group)  # hypothesis distinguishes failures by their origin
                if isinstance(error, RuntimeError) and "no running event loop" in str(error):
                    error.add_note('for an asyncio program, pass backend="asyncio"')
                error.add_note(cluster.history)
                error.add_note(f"to keep this case, paste it above the test:\n@example({self!r})")
                raise error from error.__cause__
            finally:
                played.happened += cluster.happened

    def __repr__(self) -> str:
        steps = "".join(f"\n    {step!r}," for step in self.steps)
        arguments = [repr(self.hosts), *([f"({steps}\n)"] if steps else [])]
        return f"Schedule({', '.join(arguments)}{f', seed={self.seed}' if self.seed else ''})"

    def _repr_pretty_(self, printer: Any, cycle: bool) -> None:
        """Make hypothesis print the `repr` instead of using its own dataclass format."""
        first, *rest = repr(self).split("\n")
        printer.text(first)
        for line in rest:
            printer.break_()
            printer.text(line)


@dataclass(slots=True)
class PlayStats:
    """Statistics on the schedules played in this process, for `gossipgroups.testing.search`."""

    count: int = 0
    """The number of schedules."""
    latest: Schedule | None = None
    """After a test failure, this is the schedule as shrunk by hypothesis."""
    happened: Counter[str] = field(default_factory=Counter)
    """The number of steps applied, by type."""


played = PlayStats()


def runner_of(network: SimulatedNetwork, backend: str) -> Callable[..., Awaitable[object]]:
    """Return the network's method that runs a program of this back end."""
    if backend not in ("trio", "asyncio", "threads"):
        raise InvalidValue(f"'backend' must be 'trio', 'asyncio' or 'threads', got {backend!r}")
    run: Callable[..., Awaitable[object]] = getattr(network, "run" if backend == "trio" else f"run_{backend}")
    return run


def run_in_virtual_time(seed: int, main: Callable[[], Awaitable[None]]) -> None:
    """Run `main` in a new trio run, whose clock starts at 0 and whose task order follows from `seed`."""
    # Imported lazily because it imports pytest, which simulations do not need.
    from trio.testing import MockClock  # noqa: PLC0415

    with seeded_scheduler(seed):
        # Created lazily, because in trio 0.29 a new clock reconfigures the caller's run.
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
