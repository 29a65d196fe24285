"""Plays a case of named keys."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import Any, NamedTuple, Self

import trio

from gossipgroups import KeySet, run_keys, start_keys
from gossipgroups.testing import Busy, Resume, Start
from sims.harness.programs import GROUP, Programs
from sims.harness.runs import Run, Runs
from sims.jobs.keys.cases import Change, KeysCase

RESTART_TIME = 2.0
"""Seconds between the exit of a host's last worker and the start of its new ones."""
QUIET_TIME = 15.0
"""Seconds without the start or end of a run, after which the keys have settled. It exceeds any cleanup."""
MAX_SETTLING = 120.0


class Outcome(NamedTuple):
    """What ran once the keys had settled."""

    seconds: float
    """How long they took to settle, which is infinite if they never did."""
    processes: list[str]
    runs: list[Run]


class KeysTrial:
    """The history of one case."""

    fresh: Outcome
    """The outcome before the changes."""
    changed: Outcome

    def __init__(self, case: KeysCase) -> None:
        self.case = case
        self.runs = Runs()
        names = [f"{host}/{number}" for host in case.all_hosts for number in range(1, case.workers + 1)]
        self.programs = Programs(
            names,
            self._offer,
            backend=case.backend,
            seeds=list(case.hosts),
            seed=case.seed,
            round_trip=case.round_trip,
        )
        self._changed_at = 0.0

    def play(self) -> Self:
        self.programs.play(self._script)
        return self

    async def _script(self) -> None:
        for host in self.case.hosts:
            self.programs.cluster.start(host)
        self.fresh = await self._settle()
        for change in self.case.changes:
            await self._apply(change)
        self.changed = await self._settle()

    async def _apply(self, change: Change) -> None:
        cluster = self.programs.cluster
        if change.kind == "restart":
            await self.programs.stop(change.host)
            await trio.sleep(RESTART_TIME)
        cluster.apply(Busy(change.host) if change.kind == "busy" else Start(change.host))
        await trio.sleep(change.pause)
        if change.kind == "busy":
            cluster.apply(Resume(change.host))

    async def _settle(self) -> Outcome:
        began = self._changed_at = trio.current_time()
        seconds = inf
        with trio.move_on_after(MAX_SETTLING + QUIET_TIME):
            while trio.current_time() < (quiet_at := self._changed_at + QUIET_TIME):
                await trio.sleep_until(quiet_at)
            seconds = self._changed_at - began
        return Outcome(seconds, sorted(self.programs.cluster.up), self.runs.active())

    # The program.

    def _offer(self, process: str, coordinator: Any) -> object:
        keys = KeySet(self.case.key_names)
        if self.case.backend == "threads":
            return start_keys(coordinator, GROUP, keys, partial(self._in_thread, process), key="tenants")
        return run_keys(coordinator, GROUP, keys, partial(self._in_task, process), key="tenants")

    def _in_thread(self, process: str, key: str, stop: threading.Event) -> None:
        with self._record(process, key):
            stop.wait()
            time.sleep(self.case.cleanup)

    async def _in_task(self, process: str, key: str) -> None:
        with self._record(process, key):
            async with self.programs.cleaning_up(self.case.cleanup):
                await self.programs.sleep(inf)

    @contextmanager
    def _record(self, process: str, key: str) -> Iterator[None]:
        self._changed_at = self.programs.now()
        self.runs.append(run := Run(process, key, self._changed_at))
        try:
            yield
        finally:
            run.ended = self._changed_at = self.programs.now()
